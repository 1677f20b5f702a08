package payload

import (
	"testing"

	"weft/mesh"
	"weft/peer"
)

func TestFoldsAlike(t *testing.T) {
	state := func(kinds ...mesh.Kind) *mesh.State {
		st := &mesh.State{Logs: map[peer.ID][]mesh.Entry{{1}: nil}}
		for _, k := range kinds {
			st.Logs[peer.ID{1}] = append(st.Logs[peer.ID{1}], mesh.Entry{Kind: k})
		}
		return st
	}
	before := state(mesh.KindEpochHeader, mesh.KindIPAM)

	for kind, want := range map[mesh.Kind]bool{mesh.KindName: true, mesh.KindHost: true, mesh.KindIPAM: false, mesh.KindClaim: false, mesh.KindDepart: false} {
		if got := FoldsAlike(before, state(mesh.KindEpochHeader, mesh.KindIPAM, kind)); got != want {
			t.Errorf("after an entry of kind %d: %v", kind, got)
		}
	}
	if FoldsAlike(before, state(mesh.KindEpochHeader)) || FoldsAlike(before, &mesh.State{}) {
		t.Error("a state that has lost a grant folds alike")
	}
}
