package addrspace

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	"weft/dev/oplogtest"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// viewOf returns a host's view of the ring in a state.
func viewOf(st *mesh.State, s secret.Secret) *ringView {
	b := &ringView{State: st, Folded: payload.Fold(st, s.MeshID(), new(payload.Cache)), meshID: s.MeshID()}
	b.Ledger = newLedger(ipam.HostID(st.Self), ipam.HostID(st.Genesis.Creator), st.Genesis.Range, b.Folded.Facts)
	return b
}

// sortHosts sorts hosts as in a State.
func sortHosts(hs []mesh.Host) {
	slices.SortFunc(hs, func(a, b mesh.Host) int { return a.ID.Compare(b.ID) })
}

// The bootstrap host grants space to b, and b to c. After their oplogs are deleted, c's copies still prove its
// ownership to a new host.
func TestProofOutlivesDonors(t *testing.T) {
	meshSecret := secret.New()
	a, b, c, d := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	whole := pfx("10.32.0.0/12")
	half, quarter := pfx("10.40.0.0/13"), pfx("10.44.0.0/14")
	genesis := mesh.Genesis{Creator: a.ID.ID(), Nonce: 7, Range: whole, Subnet: whole}
	logs := map[peer.ID][]oplog.Entry{}
	var hosts []mesh.Host
	for _, x := range []*oplogtest.Signer{a, b, c, d} {
		hosts = append(hosts, mesh.Host{ID: x.ID.ID(), Record: mesh.Record{Identity: x.ID.Public()}})
	}
	sortHosts(hosts)
	ringOf := func(x *oplogtest.Signer) *ringView {
		return viewOf(&mesh.State{Self: x.ID.ID(), Genesis: genesis, Hosts: hosts, Logs: logs}, meshSecret)
	}
	give := func(from, to *oplogtest.Signer, p netip.Prefix, version uint32) payload.Gift {
		t.Helper()
		e := from.Grant(t, ipam.Grant{Prefix: p, From: ipam.HostID(from.ID.ID()), To: ipam.HostID(to.ID.ID()), Version: version})
		logs[from.ID.ID()] = append(logs[from.ID.ID()], e)
		g := payload.Gift{Grants: []oplog.Entry{e}, Proofs: ringOf(from).ownershipProofs([]netip.Prefix{p}, to.ID.ID(), peer.ID{})}
		got, err := payload.ParseGift(g.Encode())
		if err != nil || len(got.Grants) != 1 || len(got.Proofs) != len(g.Proofs) {
			t.Fatalf("the grant was decoded as %d grants and %d proofs: %v", len(got.Grants), len(got.Proofs), err)
		}
		return got
	}
	take := func(to, from *oplogtest.Signer, g payload.Gift) {
		t.Helper()
		ds, err := ringOf(to).acceptanceDrafts(from.ID.Public(), g, peer.ID{})
		if err != nil {
			t.Fatal(err)
		}
		for _, x := range ds {
			logs[to.ID.ID()] = append(logs[to.ID.ID()], to.Entry(t, x.Kind, x.Payload))
		}
		if again, err := ringOf(to).acceptanceDrafts(from.ID.Public(), g, peer.ID{}); err != nil || len(again) != 0 {
			t.Errorf("accepting again writes %d entries, %v", len(again), err)
		}
	}

	logs[a.ID.ID()] = []oplog.Entry{a.Grant(t, ipam.Seed(whole, ipam.HostID(a.ID.ID())))}
	take(b, a, give(a, b, half, 2))
	gift := give(b, c, quarter, 3)
	if owned := ringOf(c).Ledger.Usable(); len(owned) != 0 {
		t.Errorf("c uses %v before it has accepted it", owned)
	}

	take(c, b, gift)
	delete(logs, a.ID.ID())
	delete(logs, b.ID.ID())
	for _, x := range []*oplogtest.Signer{c, d} {
		if owned := ringOf(x).Ledger.Ring().Owned(ipam.HostID(c.ID.ID())); len(owned) != 1 || owned[0] != quarter {
			t.Errorf("c owns %v, want %v", owned, quarter)
		}
	}

	// A host can neither accept on behalf of another nor forge a link of the chain.
	if _, err := ringOf(d).acceptanceDrafts(b.ID.Public(), gift, peer.ID{}); err == nil {
		t.Error("d has accepted a grant to c")
	}
	forged := payload.Gift{Grants: gift.Grants, Proofs: [][]byte{payload.EncodeKept(a.ID.Public(), d.Grant(t, ipam.Seed(whole, ipam.HostID(d.ID.ID()))))}}
	if _, err := ringOf(c).acceptanceDrafts(b.ID.Public(), forged, peer.ID{}); err == nil {
		t.Error("a forged copy was kept")
	}

	// Nor can it fill another's oplog with valid but irrelevant proofs.
	gift = give(c, d, pfx("10.44.0.0/16"), 4)
	stranger := oplogtest.New(t, meshSecret)
	strange := stranger.Grant(t, ipam.Grant{Prefix: quarter, From: ipam.HostID(stranger.ID.ID()), To: ipam.HostID(c.ID.ID()), Version: 9})
	elsewhere := d.Grant(t, ipam.Grant{Prefix: pfx("10.32.0.0/24"), From: ipam.HostID(d.ID.ID()), To: ipam.HostID(b.ID.ID()), Version: 9})
	junk := gift
	junk.Proofs = append(slices.Clone(gift.Proofs), payload.EncodeKept(stranger.ID.Public(), strange))
	if _, err := ringOf(d).acceptanceDrafts(c.ID.Public(), junk, peer.ID{}); !errors.Is(err, errMissingEntry) {
		t.Errorf("a proof that is in no oplog: %v", err)
	}

	logs[d.ID.ID()] = append(logs[d.ID.ID()], elsewhere)
	want, err := ringOf(d).acceptanceDrafts(c.ID.Public(), gift, peer.ID{})
	if err != nil {
		t.Fatal(err)
	}
	junk.Proofs = append(slices.Clone(gift.Proofs), payload.EncodeKept(d.ID.Public(), elsewhere))
	if got, err := ringOf(d).acceptanceDrafts(c.ID.Public(), junk, peer.ID{}); err != nil || len(got) != len(want) {
		t.Errorf("with unrelated proofs, %d entries instead of %d: %v", len(got), len(want), err)
	}

	for len(logs[d.ID.ID()]) < maxLogToAccept {
		logs[d.ID.ID()] = append(logs[d.ID.ID()], elsewhere)
	}
	if _, err := ringOf(d).acceptanceDrafts(c.ID.Public(), gift, peer.ID{}); !errors.Is(err, errRingLogFull) {
		t.Errorf("an oplog that is half full: %v", err)
	}
}

// The bootstrap host adds b as a voter. Both then drop the bootstrap host, and decide that b takes over from d. The
// bootstrap host is reset without a handover, and its oplog is deleted a day later.
func TestDecisionsOutliveVoters(t *testing.T) {
	meshSecret := secret.New()
	a, b, c, d := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	owner := func(x *oplogtest.Signer) ipam.HostID { return ipam.HostID(x.ID.ID()) }
	whole := pfx("10.32.0.0/12")
	logs := map[peer.ID][]oplog.Entry{}
	var hosts []mesh.Host
	for _, x := range []*oplogtest.Signer{a, b, c, d} {
		hosts = append(hosts, mesh.Host{ID: x.ID.ID(), Record: mesh.Record{Identity: x.ID.Public()}})
	}
	sortHosts(hosts)
	ringOf := func(x *oplogtest.Signer) *ringView {
		return viewOf(&mesh.State{Self: x.ID.ID(), Genesis: mesh.Genesis{Creator: a.ID.ID(), Nonce: 7, Range: whole, Subnet: whole}, Hosts: hosts, Logs: logs}, meshSecret)
	}
	write := func(x *oplogtest.Signer, kind oplog.Kind, body []byte) {
		logs[x.ID.ID()] = append(logs[x.ID.ID()], x.Entry(t, kind, body))
	}
	vote := func(x *oplogtest.Signer, v ipam.Vote) {
		t.Helper()
		p, err := payload.EncodeFact(ipam.Fact{By: owner(x), Kind: ipam.FactVote, Vote: v})
		if err != nil {
			t.Fatal(err)
		}
		write(x, oplog.KindIPAM, p)
	}
	decide := func(instance uint32, v ipam.Proposal, by ...*oplogtest.Signer) {
		t.Helper()
		ballot := ipam.Ballot{Round: 1, By: owner(by[0])}
		for _, x := range by {
			vt := ipam.Vote{Instance: instance, Promised: ballot}
			if x == by[0] {
				vt.Intent = v
			}
			vote(x, vt)
			vt.Accepted, vt.Value = ballot, v
			vote(x, vt)
		}
	}

	logs[a.ID.ID()] = []oplog.Entry{a.Grant(t, ipam.Seed(whole, owner(a)))}
	decide(1, ipam.Proposal{Op: ipam.OpAdd, Hosts: []ipam.HostID{owner(b)}}, a)
	decide(2, ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{owner(d), owner(b)}}, a, b)
	decide(3, ipam.Proposal{Op: ipam.OpDrop, Hosts: []ipam.HostID{owner(a)}}, b, a)
	// This vote is irrelevant to any decision.
	vote(a, ipam.Vote{Instance: 9, Promised: ipam.Ballot{Round: 9, By: owner(a)}, Intent: ipam.Proposal{Op: ipam.OpDrop, Hosts: []ipam.HostID{owner(b)}}})
	want := ringOf(c).Ledger
	if !slices.Equal(want.Voters(), []ipam.HostID{owner(b)}) || len(want.Takeovers()) != 1 {
		t.Fatalf("voters %v, takeovers %v; want only B and one takeover", want.Voters(), want.Takeovers())
	}

	inherited := func(x *oplogtest.Signer) []oplog.Draft {
		b := ringOf(x)
		return b.departedFactCopies(ipam.Inputs{Alive: func(ipam.HostID) bool { return true }, WasReset: func(o ipam.HostID) bool { return b.Folded.Gone[peer.ID(o)] }})
	}
	if ds := inherited(b); len(ds) > 0 {
		t.Errorf("%d copies from the oplog of a current member", len(ds))
	}

	write(a, oplog.KindDepart, nil)
	if ds := inherited(c); len(ds) > 0 {
		t.Errorf("a non-voter keeps %d copies although a voter exists", len(ds))
	}
	copies := inherited(b)
	// The voter inherits the accepting vote of each instance.
	if len(copies) != 3 {
		t.Errorf("the voter inherits %d copies, want 3", len(copies))
	}
	for _, x := range copies {
		write(b, x.Kind, x.Payload)
	}
	if again := inherited(b); len(again) > 0 {
		t.Errorf("the voter inherits %d copies after writing them, want 0", len(again))
	}

	same := func(when string) {
		t.Helper()
		got := ringOf(c).Ledger
		if !slices.Equal(got.Voters(), want.Voters()) || !slices.Equal(got.Takeovers(), want.Takeovers()) || got.Instance() != want.Instance() {
			t.Errorf("%s: voters %v, takeovers %v, want %v and %v", when, got.Voters(), got.Takeovers(), want.Voters(), want.Takeovers())
		}
	}
	delete(logs, a.ID.ID())
	same("A's log is removed")

	// With another host as the voter, B's copies of A's entries are copied again when B leaves.
	decide(4, ipam.Proposal{Op: ipam.OpAdd, Hosts: []ipam.HostID{owner(c)}}, b)
	decide(5, ipam.Proposal{Op: ipam.OpDrop, Hosts: []ipam.HostID{owner(b)}}, b, c)
	want = ringOf(c).Ledger
	write(b, oplog.KindDepart, nil)
	for _, x := range inherited(c) {
		write(c, x.Kind, x.Payload)
	}
	delete(logs, b.ID.ID())
	same("B's log is removed, too")
}
