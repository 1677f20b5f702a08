package secret

import (
	"math"
	"testing"
)

// A member cannot end all rotations by using up their numbers.
func TestReconcileIgnoresHugeNumbers(t *testing.T) {
	_, ids := newHolders(t, 2)
	k := Keyring{}.Replace(ids, nil)
	malicious := k.Replace(ids, nil)
	malicious.Number = math.MaxUint32
	if got, _ := k.Reconcile(ids[0], malicious, false); got.Number != k.Number {
		t.Errorf("number %d was accepted", got.Number)
	}
}

func TestFinalEvictionCannotBeUndone(t *testing.T) {
	hs, ids := newHolders(t, 2)
	hs[0].evict(t, ids, ids[1])
	if k, err := hs[0].ring.Undo(ids[1]); err == nil || !k.HasEvicted(ids[1]) {
		t.Errorf("Undo returned %v, and the host is evicted: %v", err, k.HasEvicted(ids[1]))
	}
}

// That holds even if the keyring that brings the eviction is otherwise up to date.
func TestEvictedHostCannotEvict(t *testing.T) {
	hs, ids := newHolders(t, 3)
	honest, thief, victim := hs[0], hs[1], ids[2]
	honest.evict(t, ids, thief.ID())
	thief.evict(t, ids, victim)
	brought := honest.ring.withEvictions(thief.ring.Evictions...)
	if k, _ := honest.ring.Reconcile(honest.ID(), brought, false); k.HasEvicted(victim) {
		t.Error("the eviction by an evicted host was accepted")
	}
}
