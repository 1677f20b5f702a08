package space

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/internal/dev/oplogtest"
	"weft/internal/dev/simnet"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// churn has n hosts join and leave, each holding part of this host's space for a while.
func (f *testHost) churn(sp *testSpace, n int) {
	f.t.Helper()
	self := ipam.Owner(f.id.ID())
	for range n {
		v := oplogtest.New(f.t, f.secret)
		g := ipam.Grant{Prefix: pfx("10.40.0.0/13"), From: self, To: ipam.Owner(v.ID.ID()), Version: f.visits + 2}
		p, err := payload.EncodeGrant(g)
		sp.appendFact(f.t, p, err)
		back := ipam.Grant{Prefix: g.Prefix, From: g.To, To: self, Version: f.visits + 3}
		sp.appendFact(f.t, payload.EncodeCarried(v.ID.Public(), v.Grant(f.t, back)), nil)
		f.visits += 2
	}
}

// After hundreds of hosts have joined and left, the compacted oplog holds only the base and the latest ones, and
// ownership is unchanged.
func TestCompactionAfterChurn(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	self := ipam.Owner(f.id.ID())
	sp.seed(t)
	said := func() int { return countRingEntries(sp.mesh.State()) }
	speak := func() {
		t.Helper()
		for range 20 {
			for _, err := range sp.Propose() {
				t.Fatal(err)
			}
			sp.proposer.next = time.Time{}
		}
	}
	owned := func() string {
		t.Helper()
		b, err := sp.currentRing()
		if err != nil {
			t.Fatal(err)
		}
		return ipam.Owner(f.id.ID()).String() + " " + fmt.Sprint(b.Ledger.Ring().Owned(self)) + " " + fmt.Sprint(b.Ledger.Usable())
	}
	f.churn(sp, longLog/2-20)
	speak()
	if b, _ := sp.currentRing(); b.Ledger.Base() != nil {
		t.Error("a short oplog has a base")
	}
	want := owned()
	for round := range 3 {
		f.churn(sp, longLog/2)
		before := said()
		speak()
		b, err := sp.currentRing()
		if err != nil || b.Ledger.Base() == nil {
			t.Fatalf("no base was decided: %v", err)
		}
		if got := said(); got < before || got > before+minObsolete {
			t.Errorf("round %d: %d entries, then %d: a base is decided once", round, before, got)
		}
		sp = f.restart(sp, func() {})
		f.churn(sp, 1) // opens the epoch
		if got := said(); got > 16 {
			t.Errorf("round %d: %d IPAM entries after a base", round, got)
		}
		if got := owned(); got != want {
			t.Errorf("round %d: it owns %s, before %s", round, got, want)
		}
	}
}

// Three hosts decide a base, and one that did not vote for it compacts its oplog. A joining host computes the same
// ring from that oplog alone, even after the others have left and their oplogs are deleted.
func TestCompactedOplogProvesBase(t *testing.T) {
	s := secret.New()
	a, b, c := oplogtest.New(t, s), oplogtest.New(t, s), oplogtest.New(t, s)
	whole := pfx("10.32.0.0/12")
	logs := map[peer.ID][]mesh.Entry{}
	hosts := map[peer.ID]mesh.Host{}
	for _, x := range []*oplogtest.Signer{a, b, c} {
		hosts[x.ID.ID()] = mesh.Host{ID: x.ID.ID(), Record: mesh.Record{Identity: x.ID.Public()}, Liveness: mesh.Alive}
	}
	ringOf := func(x peer.ID, logs map[peer.ID][]mesh.Entry) *ringView {
		st := &mesh.State{Self: x, Founding: mesh.Founding{Founder: a.ID.ID(), Nonce: 7, Range: whole, Subnet: whole}, Logs: logs}
		for _, id := range slices.SortedFunc(maps.Keys(hosts), peer.ID.Compare) {
			st.Hosts = append(st.Hosts, hosts[id])
		}
		return viewOf(st, s)
	}
	write := func(x *oplogtest.Signer, body []byte, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		logs[x.ID.ID()] = append(logs[x.ID.ID()], x.Entry(t, mesh.KindGrant, body))
	}
	talk := func(baseAt int, who ...*oplogtest.Signer) {
		t.Helper()
		for range 30 {
			for _, x := range who {
				bk := ringOf(x.ID.ID(), logs)
				e := ipam.Env{Alive: func(ipam.Owner) bool { return true }, Dead: func(ipam.Owner) bool { return false }, Gone: func(ipam.Owner) bool { return false }, Start: true, BaseAt: baseAt}
				for _, h := range bk.State.Hosts {
					e.Hosts = append(e.Hosts, ipam.Owner(h.ID))
				}
				for _, f := range bk.Ledger.Next(e) {
					p, err := payload.EncodeFact(f)
					write(x, p, err)
				}
			}
		}
	}
	p, err := payload.EncodeGrant(ipam.Seed(whole, ipam.Owner(a.ID.ID())))
	write(a, p, err)
	give := func(from, to *oplogtest.Signer, prefix string, version uint32) {
		t.Helper()
		g := ipam.Grant{Prefix: pfx(prefix), From: ipam.Owner(from.ID.ID()), To: ipam.Owner(to.ID.ID()), Version: version}
		p, err := payload.EncodeGrant(g)
		write(from, p, err)
		write(to, payload.EncodeCarried(from.ID.Public(), logs[from.ID.ID()][len(logs[from.ID.ID()])-1]), nil)
	}
	give(a, b, "10.40.0.0/13", 2)
	talk(0, a, b)
	for v := uint32(3); v < 3+minObsolete; v += 2 { // back and forth
		give(b, c, "10.44.0.0/14", v)
		give(c, b, "10.44.0.0/14", v+1)
	}
	give(b, c, "10.46.0.0/15", 3+minObsolete)
	if es := ringOf(c.ID.ID(), logs).Ledger.Electors(); len(es) != 2 {
		t.Fatalf("voters = %v, want two", es)
	}
	talk(1, a, b)
	bk := ringOf(c.ID.ID(), logs)
	if bk.Ledger.Base() == nil {
		t.Fatal("the hosts did not decide a base")
	}
	want := fmt.Sprint(bk.Ledger.Ring().Parts(), bk.Ledger.Electors())
	if ps := bk.proofs([]netip.Prefix{pfx("10.44.0.0/14")}, peer.ID{9}, peer.ID{}); len(ps) > 2 { // the last grant and its acceptance
		t.Errorf("the proof of the base needs %d copies", len(ps))
	}
	ds, ok := bk.lacks()
	if !ok || len(ds) < 3 { // two votes and the base, at least
		t.Fatalf("lacks returned %d copies, %v; want at least 3", len(ds), ok)
	}
	for _, d := range ds {
		write(c, d.Payload, nil)
	}
	bk = ringOf(c.ID.ID(), logs)
	if ds, ok := bk.lacks(); !ok || len(ds) > 0 {
		t.Errorf("lacks returned %d copies, %v after they were written; want none", len(ds), ok)
	}
	kept := slices.DeleteFunc(slices.Clone(logs[c.ID.ID()]), func(e mesh.Entry) bool {
		src, err := payload.ParseFact(c.ID.ID(), e, s.MeshID())
		return err == nil && bk.Ledger.Obsolete(src.Fact)
	})
	if n := len(logs[c.ID.ID()]); len(kept) > len(ds)+4 || len(kept) >= n {
		t.Errorf("%d of %d entries are kept, %d copies", len(kept), n, len(ds))
	}
	logs[c.ID.ID()] = kept
	alone := map[peer.ID][]mesh.Entry{c.ID.ID(): kept}
	for what, ls := range map[string]map[peer.ID][]mesh.Entry{"all logs": logs, "its log alone": alone} {
		n := ringOf(peer.ID{9}, ls).Ledger
		if got := fmt.Sprint(n.Ring().Parts(), n.Electors()); got != want {
			t.Errorf("a newcomer that has %s sees %s, want %s", what, got, want)
		}
	}
	delete(hosts, a.ID.ID())
	delete(logs, c.ID.ID())
	bk = ringOf(b.ID.ID(), logs)
	if _, ok := bk.lacks(); ok {
		t.Error("a vote can be copied without its signer's key")
	}
}

// A running host compacts its oplog automatically, once, and keeps working.
func TestRunningHostCompacts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newBootstrapHost(t)
		sp := f.startOn(simnet.New(1), netip.MustParseAddr("192.168.1.1"))
		synctest.Wait()
		epoch := func() uint64 { return sp.mesh.State().Logs[f.id.ID()][0].Epoch }
		pass := func(n int) {
			t.Helper()
			for range n {
				for _, err := range sp.Propose() {
					t.Fatal(err)
				}
				sp.proposer.next = time.Time{}
				synctest.Wait()
			}
		}
		f.churn(sp, longLog)
		before := epoch()
		pass(20)
		if n := countRingEntries(sp.mesh.State()); n > 16 || epoch() == before {
			t.Errorf("%d IPAM entries, in a new epoch: %v", n, epoch() != before)
		}
		shorter := epoch()
		f.churn(sp, longLog)
		pass(20)
		if n := countRingEntries(sp.mesh.State()); n < longLog || epoch() != shorter {
			t.Errorf("within the pause: %d entries, in a new epoch: %v", n, epoch() != shorter)
		}
		time.Sleep(compactInterval)
		pass(3)
		if n := countRingEntries(sp.mesh.State()); n > 16 || epoch() == shorter {
			t.Errorf("after the pause: %d entries, in a new epoch: %v", n, epoch() != shorter)
		}
	})
}
