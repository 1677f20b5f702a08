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
	b := append(appendAddr([]byte{version, byte(op)}, h.Addr), h.ID[:]...)
	return append(append(b, byte(len(h.Pod))), h.Pod...), nil
}

// ParseHolder parses the payload of a holder.
func ParseHolder(b []byte) (Op, Holder, error) {
	op, b, err := cutOp(b)
	if err != nil {
		return 0, Holder{}, err
	}

	var h Holder
	if h.Addr, b, err = cutAddr(b); err != nil || len(b) < len(h.ID) {
		return 0, Holder{}, ErrMalformed
	}

	// copy fills the ID, and its result skips those bytes.
	if h.Pod, b, err = cutString(b[copy(h.ID[:], b):]); err != nil || len(b) > 0 || !h.isValid() {
		return 0, Holder{}, ErrMalformed
	}
	return op, h, nil
}
