package payload

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
)

// Holder states which of a host's workloads has an IPv4 address, whether or not it is running. Entries of kind
// oplog.KindHolder hold the version, the Op, the address, the ID, and Pod after its length.
type Holder struct {
	Addr netip.Addr
	ID   [8]byte // see HolderID
	// Pod is the UID of a Kubernetes pod, UnknownPod, or empty for any other workload.
	Pod string
}

// UnknownPod stands for the UID of a pod that was attached without one.
const UnknownPod = "?"

// MaxPodUID is the limit for Holder.Pod, in bytes. Kubernetes uses at most 36.
const MaxPodUID = 64

// HolderID returns the ID of the attachment with the given key.
func HolderID(key string) [8]byte {
	sum := sha256.Sum256([]byte(key))
	return [8]byte(sum[:])
}

// Compare orders holders by address.
func (h Holder) Compare(o Holder) int {
	return cmp.Or(h.Addr.Compare(o.Addr), bytes.Compare(h.ID[:], o.ID[:]), cmp.Compare(h.Pod, o.Pod))
}

func (h Holder) isValid() bool { return h.Addr.Is4() && len(h.Pod) <= MaxPodUID }

// EncodeHolder returns the payload that sets or deletes a holder.
func EncodeHolder(op Op, h Holder) ([]byte, error) {
	if !h.isValid() {
		return nil, fmt.Errorf("encode the holder of %v: %w", h.Addr, ErrMalformed)
	}
	b := append(appendAddr(newHeader(op), h.Addr), h.ID[:]...)
	return appendString(b, h.Pod), nil
}

// ParseHolder parses the payload of a holder.
func ParseHolder(b []byte) (Op, Holder, error) {
	in := readHeader(b, version)
	h := Holder{Addr: in.readAddr(), ID: [8]byte(in.Take(8)), Pod: in.readString()}
	return finish(&in, h, h.isValid())
}
