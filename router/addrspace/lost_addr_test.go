package addrspace

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"weft/dev/oplogtest"
	"weft/ipam"
	"weft/mesh/oplog"
	"weft/router/payload"
)

// A host granted space to this one and was then taken over by force, by a host that missed the grant. Status names the
// containers that lost their addresses.
func TestAddressLostWithoutTakeover(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	sp.seed(t)
	self := ipam.HostID(f.id.ID())
	dead, by := oplogtest.New(t, f.secret), oplogtest.New(t, f.secret)
	from, to := ipam.HostID(dead.ID.ID()), ipam.HostID(by.ID.ID())
	body, err := payload.EncodeGrant(ipam.Grant{Prefix: pfx("10.40.0.0/13"), From: self, To: from, Version: 2})
	sp.appendFact(t, body, err)
	sp.appendFact(t, payload.EncodeCarried(dead.ID.Public(), dead.Grant(t, ipam.Grant{Prefix: pfx("10.44.0.0/14"), From: from, To: self, Version: 3})), nil)
	ring, _, _ := sp.Refresh()
	if !slices.Contains(ring.Ledger.Usable(), pfx("10.44.0.0/14")) {
		t.Fatalf("usable space = %v, want it to include 10.44.0.0/14", ring.Ledger.Usable())
	}
	if _, _, err := sp.tryClaim("c", pfx("10.44.0.9/12")); err != nil {
		t.Fatal(err)
	}

	force := ipam.Fact{By: to, Kind: ipam.FactForce, Vote: ipam.Vote{Instance: ring.Ledger.Instance(), Value: ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{from, to}}}}
	body, err = payload.EncodeFact(force)
	sp.appendFact(t, payload.EncodeKept(by.ID.Public(), by.Entry(t, oplog.KindIPAM, body)), err)
	ring, _ = sp.currentRing()
	ts := ring.Ledger.Takeovers()
	if len(ts) != 1 {
		t.Fatalf("takeovers = %v, want one", ts)
	}

	// For the version, see ipam.Takeover.CompletedBy.
	body, err = payload.EncodeFact(ipam.Fact{By: to, Kind: ipam.FactAccept, Grant: ipam.Grant{Prefix: pfx("10.40.0.0/13"), From: from, To: to, Version: ts[0].ID << 13}})
	if err != nil {
		t.Fatal(err)
	}
	sp.appendFact(t, payload.EncodeKept(by.ID.Public(), by.Entry(t, oplog.KindIPAM, body)), nil)
	ring, lostAllocs, _ := sp.Refresh()
	if len(lostAllocs) != 1 {
		t.Fatal("want exactly one stray address")
	}
	notices := sp.noticeTexts(func(container string) string { return "web-" + container })
	if want := "web-c is unreachable: its address 10.44.0.9 belongs to " + hostLabel(ring.State, to) + "; try: detach and attach it again"; !slices.Contains(notices, want) {
		t.Errorf("%q is not in %q", want, notices)
	}
}

// An address that an evicted host owns can be taken back, so its workload need not be renumbered.
func TestLostAddressOfEvictedOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		if _, _, err := first.tryClaim("db", pfx("10.44.0.9/12")); err != nil {
			t.Fatal(err)
		}
		grant, err := payload.EncodeGrant(ipam.Grant{
			Prefix:  pfx("10.40.0.0/13"),
			From:    ipam.HostID(first.opts.ID),
			To:      ipam.HostID(second.opts.ID),
			Version: 2,
		})
		first.appendFact(t, grant, err)

		advises := func(want string) {
			t.Helper()
			synctest.Wait()
			first.Refresh()
			notices := first.noticeTexts(func(container string) string { return container })
			if !strings.Contains(strings.Join(notices, "\n"), want) {
				t.Errorf("no notice contains %q: %q", want, notices)
			}
		}
		advises("detach and attach it again")

		if err := first.mesh.ReplaceSecret(t.Context(), second.opts.ID); err != nil {
			t.Fatal(err)
		}
		advises("only once all remaining hosts are reachable: weft rmpeer ")
	})
}
