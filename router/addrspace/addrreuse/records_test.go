package addrreuse

import (
	"net/netip"
	"slices"
	"testing"

	"weft/host"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// settledWorld returns a world whose flows from before the start have ended.
func settledWorld(t *testing.T) *world {
	w := newWorld(t)
	w.pass("at startup", endedFlows{afterFirewall: "0.1 0.2"})
	return w
}

// A malformed entry, one of another kind, and the deletion of an earlier record release nothing.
func TestOnlyTheCurrentRecordCanBeDeleted(t *testing.T) {
	w, a := settledWorld(t), holder("1.1", "a", "")
	last := func() *oplog.Entry { return &w.in.State.Logs[ids[1]][len(w.in.State.Logs[ids[1]])-1] }
	w.write(1, payload.Set, a)
	w.pass("a new holder", endedFlows{})

	w.write(1, payload.Delete, holder("1.1", "earlier", ""))
	w.write(1, payload.Delete, a)
	last().Kind = oplog.KindName
	w.write(1, payload.Delete, a)
	last().Payload = last().Payload[:3]
	w.pass("entries that do not count", endedFlows{})

	w.write(1, payload.Delete, a)
	w.write(1, payload.Set, a)
	w.pass("a record that is set again", endedFlows{})
	w.write(1, payload.Delete, a)
	w.pass("its deletion", endedFlows{afterFirewall: "1.1"})
}

// A local workload stops holding an address that another host takes over, and may get one that it has just released.
func TestHoldersFollowTheOwner(t *testing.T) {
	w := settledWorld(t)
	w.local = []payload.Holder{holder("0.1", "a", "")}
	w.write(1, payload.Set, holder("0.1", "b", ""))
	w.pass("a record that precedes its grant", endedFlows{})

	w.grant("0.0", 0, 1, 2)
	w.pass("the takeover", endedFlows{afterFirewall: "0.1*"})

	w.write(1, payload.Delete, holder("0.1", "b", ""))
	w.update()
	w.grant("0.0", 1, 0, 3)
	w.pass("the address returns before its flows have ended", endedFlows{beforeFirewall: "0.1 0.2"})
}

// Outside the range, a record counts only if its author has claimed the address.
func TestRecordsOutsideTheRangeNeedAClaim(t *testing.T) {
	w, outside := settledWorld(t), netip.MustParseAddr("192.0.2.1")
	policy := &host.Policy{Groups: map[string]host.PolicyGroup{"g": {Pods: []string{"web"}}}}
	w.write(1, payload.Set, payload.Holder{Addr: outside, ID: payload.HolderID("web"), Pod: "web"})
	for _, claimant := range []int{2, 1} {
		w.in.Claims = map[netip.Addr]peer.ID{outside: ids[claimant]}
		w.update()
		if got := w.r.Resolve(policy).Groups["g"].Addrs; slices.Contains(got, outside) != (claimant == 1) {
			t.Errorf("with a claim by host %d, the group has %v", claimant, got)
		}
	}
}

// Resolve follows the local pods, and returns the same pointer while nothing changes.
func TestResolveFollowsLocalPods(t *testing.T) {
	w := settledWorld(t)
	if empty := new(host.Policy); w.r.Resolve(nil) != nil || w.r.Resolve(empty) != empty {
		t.Error("a policy without groups is not returned as it is")
	}

	policy := &host.Policy{Groups: map[string]host.PolicyGroup{"g": {Addrs: []netip.Addr{addr("0.9")}, Pods: []string{"web"}}}}
	for _, want := range [][]netip.Addr{nil, {addr("0.1")}, nil} {
		w.local = nil
		if want != nil {
			w.local = []payload.Holder{holder("0.1", "web", "web")}
		}
		w.update()
		if got := w.r.Resolve(policy); !slices.Equal(got.Groups["g"].Addrs, want) || w.r.Resolve(policy) != got {
			t.Errorf("the group has %v, want %v and a stable result", got.Groups["g"].Addrs, want)
		}
	}
	if got := policy.Groups["g"].Addrs; !slices.Equal(got, []netip.Addr{addr("0.9")}) {
		t.Errorf("the caller's policy now has %v", got)
	}
}
