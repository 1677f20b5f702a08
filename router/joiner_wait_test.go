package router

import (
	"testing"
	"time"

	"weft/mesh"
)

// A connection that the network has closed looks like one that a host with another secret has closed, so only a second
// failure counts as a wrong secret.
func TestWrongSecretNeedsTwoFailures(t *testing.T) {
	now := time.Now()
	seen := secretRefusals{}
	try := func(why mesh.Reason, next time.Time) mesh.Target {
		x := mesh.Target{Addr: "host1:6783", State: "failed", Reason: why, NextTry: next}
		seen.record(x)
		return x
	}

	if x := try(mesh.Clone, now); seen.isUnconfirmed(x) {
		t.Error("a refusal in so many words is not believed")
	}

	// The same attempt is checked repeatedly.
	for range 3 {
		if x := try(mesh.WrongSecret, now); !seen.isUnconfirmed(x) {
			t.Error("the first connection that ended early is believed")
		}
	}

	if x := try(mesh.WrongSecret, now.Add(time.Second)); seen.isUnconfirmed(x) {
		t.Error("the second one is not")
	}
}
