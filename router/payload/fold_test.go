package payload

import (
	"testing"

	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
)

func TestFoldsAlike(t *testing.T) {
	state := func(kinds ...oplog.Kind) *mesh.State {
		st := &mesh.State{Logs: map[peer.ID][]oplog.Entry{{1}: nil}}
		for _, k := range kinds {
			st.Logs[peer.ID{1}] = append(st.Logs[peer.ID{1}], oplog.Entry{Kind: k})
		}
		return st
	}
	before := state(oplog.KindEpochHeader, oplog.KindIPAM)

	for kind, want := range map[oplog.Kind]bool{oplog.KindName: true, oplog.KindHost: true, oplog.KindIPAM: false, oplog.KindClaim: false, oplog.KindDepart: false} {
		if got := FoldsAlike(before, state(oplog.KindEpochHeader, oplog.KindIPAM, kind)); got != want {
			t.Errorf("after an entry of kind %d: %v", kind, got)
		}
	}
	if FoldsAlike(before, state(oplog.KindEpochHeader)) || FoldsAlike(before, &mesh.State{}) {
		t.Error("a state that has lost a grant folds alike")
	}
}
