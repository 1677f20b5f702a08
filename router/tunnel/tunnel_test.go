package tunnel

import (
	"context"
	"errors"
	"testing"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

// A record may advertise another host's key. Traffic in that key's tunnel proves that at most one host is alive.
func TestKeyOfAnotherHost(t *testing.T) {
	tn := New(Options{})
	tn.Plan([]Peer{{ID: peer.ID{2}, Config: wireguard.PeerConfig{PublicKey: peer.Key{7}}}, {ID: peer.ID{5}, Config: wireguard.PeerConfig{PublicKey: peer.Key{8}}}}, nil)
	now := time.Now()
	tn.recordStatuses(now, []wireguard.PeerStatus{{PublicKey: peer.Key{7}}, {PublicKey: peer.Key{8}}})
	tn.recordStatuses(now, []wireguard.PeerStatus{{PublicKey: peer.Key{7}, RxBytes: 9, LastHandshake: now}, {PublicKey: peer.Key{8}}})

	for n := range byte(6) {
		if _, ok := tn.LastReceive(peer.ID{n}); ok != (n == 2) || ok != tn.HasSession(peer.ID{n}) {
			t.Errorf("host %d is heard: %v, has a session: %v; host 2 is there", n, ok, tn.HasSession(peer.ID{n}))
		}
	}
}

// emptyDevice is a newly created device.
type emptyDevice struct{ Device }

func (emptyDevice) Status() ([]wireguard.PeerStatus, error) { return nil, nil }

// fullStore rejects all changes.
type fullStore struct{}

func (fullStore) Load(string) (map[string][]byte, error) { return nil, nil }
func (fullStore) Apply(string, map[string][]byte, []string) error {
	return errors.New("no space left")
}

// A failed launch removes its device again, so it must know that it has created one.
func TestOpenFailsAfterCreatingDevice(t *testing.T) {
	tn := New(Options{Store: fullStore{}, Open: func(context.Context) (Device, error) { return emptyDevice{}, nil }})
	if made, err := tn.Open(t.Context()); err == nil || !made {
		t.Errorf("Open: created %v, error %v; want true and an error", made, err)
	}

	tn = New(Options{Open: func(context.Context) (Device, error) { return nil, errors.New("no such device") }})
	if made, err := tn.Open(t.Context()); err == nil || made {
		t.Errorf("no device was made: %v, %v", made, err)
	}
}
