package router

import (
	"errors"
	"slices"
	"testing"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// A container's start reads the mesh again only if the ownership of addresses has changed.
func TestObserveLocal(t *testing.T) {
	r := newRouter(t)
	r.reconciler.computeView()
	appendEntry := func(kind oplog.Kind, body []byte, err error) {
		t.Helper()
		if _, appendErr := r.mesh.Append(oplog.Draft{Kind: kind, Payload: body}); errors.Join(err, appendErr) != nil {
			t.Fatal(errors.Join(err, appendErr))
		}
	}

	appendEntry(oplog.KindClaim, payload.EncodeClaim(payload.Set, pfx("172.30.5.2/24")), nil)
	claimed := r.reconciler.computeLocalView(false)
	if len(claimed.Folded.Claims) != 1 {
		t.Errorf("the view has the claims %v, want the new one", claimed.Folded.Claims)
	}

	body, err := payload.EncodeDualStack(payload.Set, payload.DualStack{Prefix: pfx("10.32.1.0/24")})
	appendEntry(oplog.KindIPv6, body, err)
	if r.reconciler.computeLocalView(false).State != claimed.State {
		t.Error("computeLocalView has read the mesh again, although no address has a new owner")
	}
	if r.reconciler.computeView().State != r.mesh.State() {
		t.Error("observe has not read the newest state")
	}
}

// The lowest peer ID wins a disputed static IP, so a former member must not take part.
func TestClaimsOfFormerMembers(t *testing.T) {
	self, other := peer.ID{2}, peer.ID{1}
	seed := ipam.Fact{By: ipam.HostID(self), Kind: ipam.FactGrant, Grant: ipam.Seed(pfx("10.32.0.0/12"), ipam.HostID(self))}
	ledger := func(facts ...ipam.Fact) *ipam.Ledger {
		return ipam.NewLedger(ipam.LedgerConfig{Self: seed.By, Creator: seed.By, Range: seed.Grant.Prefix}, facts)
	}
	removal := ledger(seed).Force(ipam.HostID(other))

	for name, tt := range map[string]struct {
		facts    []ipam.Fact
		liveness mesh.Liveness
		want     []peer.ID
	}{
		"switched off":     {[]ipam.Fact{seed}, mesh.Stopped, []peer.ID{other, self}},
		"removed":          {[]ipam.Fact{seed, removal}, mesh.Stopped, []peer.ID{self}},
		"removed and back": {[]ipam.Fact{seed, removal}, mesh.Alive, []peer.ID{other, self}},
		"evicted":          {[]ipam.Fact{seed}, mesh.Evicted, []peer.ID{self}},
	} {
		v := view{
			State:  &mesh.State{Self: self, Hosts: []mesh.Host{{ID: other, Liveness: tt.liveness}, {ID: self, Self: true}}},
			Ledger: ledger(tt.facts...),
			Folded: payload.Folded{Claims: []payload.Claim{{Addr: pfx("192.168.77.5/24"), Host: other}, {Addr: pfx("192.168.77.5/24"), Host: self}}},
		}

		var got []peer.ID
		for _, c := range v.claimsOfMembers() {
			got = append(got, c.Host)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: the claims of %v count, want those of %v", name, got, tt.want)
		}
	}
}
