package ipv6

import (
	"net/netip"
	"testing"

	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
	"weft/router/replicated"
)

func TestRegistry(t *testing.T) {
	prefix := netip.MustParsePrefix
	self, far, narrow, old := peer.ID{1}, peer.ID{2}, peer.ID{3}, peer.ID{4}
	values := []payload.DualStack{{Prefix: prefix("10.32.0.0/12")}, {Prefix: prefix("10.32.0.9/12"), Except: true}}
	reg := newRegistry(new(replicated.Registry), registryOptions{
		Self:    self,
		Local:   func() []payload.DualStack { return values },
		Reaches: func(id peer.ID) bool { return id != narrow },
	})
	if reg.InUse() || reg.Local(prefix("10.32.0.1/12")) {
		t.Error("a new registry is not empty")
	}

	st := &mesh.State{Logs: map[peer.ID][]oplog.Entry{old: {{Epoch: 1, Seq: 1}}}}
	for _, id := range []peer.ID{far, narrow} {
		for i, v := range values {
			body, err := payload.EncodeDualStack(payload.Set, v)
			if err != nil {
				t.Fatal(err)
			}
			st.Logs[id] = append(st.Logs[id], oplog.Entry{Epoch: 1, Seq: uint64(i + 1), Kind: oplog.KindIPv6, Payload: body})
		}
	}

	reg.Update(st)
	for addr, want := range map[string]bool{"10.32.0.1/12": true, "10.32.0.9/12": false, "10.32.0.1/24": false} {
		if reg.Local(prefix(addr)) != want || reg.Has(far.String(), prefix(addr)) != want || reg.Has(old.String(), prefix(addr)) {
			t.Errorf("%s: want dual-stack=%t, except on the old host", addr, want)
		}
	}
	for id, want := range map[peer.ID]bool{self: true, far: true, narrow: false, old: false} {
		if got := reg.Reaches(id.String()); got != want {
			t.Errorf("Reaches(%v) = %t", id, got)
		}
	}
}
