package router

import (
	"testing"

	"weft/mesh"
	"weft/peer"
)

// The first host recovers its lost state from a peer, and must not claim to have created a mesh.
func TestRecoveryIsNotReportedAsCreation(t *testing.T) {
	self := peer.ID{1}
	st := &mesh.State{Self: self, Founding: mesh.Founding{Founder: self, Nonce: 1}}
	for _, lost := range []bool{false, true} {
		j := &joiner{shared: &shared{member: membership{Lost: lost}}}
		if got := j.foundedHere(st); got == lost {
			t.Errorf("state lost: %t; foundedHere = %t", lost, got)
		}
	}
}
