package mesh

import (
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/mesh/oplog"
	"weft/mesh/wire"
	"weft/peer"
)

// A member cannot claim another host's WireGuard key. Its record is rejected whether it arrives in an oplog, by
// gossip or in a session, and the member is reported.
func TestRogueCannotClaimAnotherWireGuardKey(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a, b := bs[0], bs[1]
		r := newRogue(t, w, a)
		w.within(20*time.Second, "three hosts", func() bool { return oneMesh(append(bs, r.box)...) })
		r.quit()
		log := b.mesh.State().Logs[r.id.ID()]
		rec := r.mesh.writer.rec
		seq := uint64(len(log))
		keyOf := func(at, x *box) (peer.Key, bool) {
			h, _ := at.mesh.State().Host(x.id.ID())
			return h.Record.WireGuard, h.Record.ProvesKey()
		}
		unmoved := func(what string) {
			t.Helper()
			advance(time.Second)
			for _, at := range bs {
				for _, x := range []*box{a, b, r.box} {
					if k, proven := keyOf(at, x); k != x.id.WireGuardPublic() || !proven {
						t.Errorf("%s: at %s the key of %s is %v, proven %v", what, at.name, x.name, k, proven)
					}
				}
			}
		}
		unmoved("in the beginning")

		rec.WireGuard = a.id.WireGuardPublic()
		for i, proof := range [][]byte{r.id.KeyProof(), a.id.KeyProof(), make([]byte, 64), nil} {
			rec.Serial++
			rec.Ext = []wire.TLV{{Type: extKeyProof, Value: proof}}
			lie := sealed(t, r.id, rec)
			seq++
			r.say(b, oplog.AppendEntries([]byte{gossipMagic, gossipDirect}, r.entry(oplog.Entry{Epoch: log[0].Epoch, Seq: seq, Kind: oplog.KindHost, Payload: lie})))
			n := &memberlist.Node{Name: rec.Name(), Addr: r.control().AsSlice(), Port: DefaultGossipPort, Meta: lie}
			if err := (&delegate{b.mesh.shared, b.mesh.members, b.mesh.writer}).NotifyAlive(n); err == nil {
				t.Errorf("gossip accepts record %d", i)
			}
			r.mesh.writer.rawRecord = lie
			if l, err := r.mesh.sessions.openLink(t.Context(), purposeJoin, b.id.ID(), netip.AddrPortFrom(b.addr, DefaultPort)); err == nil {
				l.close()
				t.Errorf("a session accepts record %d", i)
			}
			unmoved("after the forged record")
			if got := b.rejected(r)[reasonPayload]; got != uint64(i+1) {
				t.Errorf("record %d: the member is reported %d times: %v", i, got, b.mesh.Rejections())
			}
		}
		if got := b.mesh.Counters(); got["node_rejected_record"] < 4 || got["join_failed"] < 4 {
			t.Errorf("counters = %v, want at least four rejected records and failed joins", got)
		}

		b.quit()
		b.launch()
		w.within(20*time.Second, "both again", func() bool { return a.sees(b) == Alive && b.sees(a) == Alive })
		unmoved("after a restart")
	})
}
