package names

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"weft/dev/oplogtest"
	"weft/dns"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// Answers depend on the client's subnet, as the oplogs describe it.
func TestZoneTracksSubnets(t *testing.T) {
	s := secret.New()
	a := oplogtest.New(t, s)
	var es []oplog.Entry
	say := func(o payload.Op, k payload.NameKey) {
		b, err := payload.EncodeName(o, k)
		if err != nil {
			t.Fatal(err)
		}
		es = append(es, a.EntryAt(t, 1, uint64(len(es)+2), oplog.KindName, b))
	}
	usual, own, wider := netip.MustParseAddr("10.32.8.1"), pfx("10.32.8.2/24"), pfx("10.32.8.2/16")
	say(payload.Set, payload.Subnet("c2", own))
	say(payload.Set, payload.NameKey{Name: "db.weft.local.", Addr: usual, Container: "c1"})
	say(payload.Set, payload.NameKey{Name: "db.weft.local.", Addr: own.Addr(), Container: "c2"})

	var client atomic.Pointer[netip.Prefix]
	server, err := dns.New(dns.Options{Upstream: []netip.AddrPort{}, Subnets: func(netip.Addr) []netip.Prefix { return []netip.Prefix{*client.Load()} }})
	if err != nil {
		t.Fatal(err)
	}
	if err := server.SetListen([]netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- server.Run(ctx) }()
	defer func() { cancel(); <-ended }()
	resolver := net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, server.Listening()[0].String())
		},
	}
	z := newTestZone("weft.local.", gateway, true)
	z.publish = server.SetTable
	whole := pfx("10.32.0.0/12")
	expect := func(from netip.Prefix, want ...string) {
		t.Helper()
		client.Store(&from)
		st := &mesh.State{Genesis: mesh.Genesis{Range: whole, Subnet: whole}, Logs: map[peer.ID][]oplog.Entry{a.ID.ID(): es}}
		z.sync(stateIs(st), shown)
		got, err := resolver.LookupHost(t.Context(), "db.weft.local.")
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("a client at %v gets %v, want %v; %v", from, got, want, err)
		}
	}

	for range 2 {
		expect(pfx("10.32.0.7/12"), "10.32.8.1")
		expect(pfx("10.32.8.7/24"), "10.32.8.2")
		// Changing the ranges rebuilds the table.
		z.setReverseZones([]netip.Prefix{whole}, func() *mesh.State { return z.lastState }, shown)
	}

	// When an address moves to another subnet, the new subnet is announced before the old one is withdrawn.
	say(payload.Set, payload.Subnet("c2", wider))
	say(payload.Delete, payload.Subnet("c2", own))
	expect(pfx("10.32.8.7/16"), "10.32.8.2")

	say(payload.Delete, payload.Subnet("c2", wider))
	expect(pfx("10.32.0.7/12"), "10.32.8.1", "10.32.8.2")
}

// The zone knows which subnets are in use on any host, and which containers of other subnets have addresses inside one.
func TestZoneTracksSubnetsInUse(t *testing.T) {
	s := secret.New()
	a, b := oplogtest.New(t, s), oplogtest.New(t, s)
	st := &mesh.State{Genesis: mesh.Genesis{Subnet: pfx("10.32.0.0/12")}}
	logs := map[peer.ID][]oplog.Entry{}
	say := func(h *oplogtest.Signer, kind oplog.Kind, o payload.Op, k payload.NameKey) {
		t.Helper()
		var p []byte
		if kind == oplog.KindName {
			var err error
			if p, err = payload.EncodeName(o, k); err != nil {
				t.Fatal(err)
			}
		}
		logs[h.ID.ID()] = append(logs[h.ID.ID()], h.EntryAt(t, 1, uint64(len(logs[h.ID.ID()])+2), kind, p))
	}
	z := newTestZone("weft.local.", gateway, true)
	expect := func(want ...string) {
		t.Helper()
		next := *st
		next.Logs = maps.Clone(logs)
		z.sync(stateIs(&next), shown)
		got := fmt.Sprint(*z.inUse.Load(), (&Names{zone: z}).Inside(pfx("10.32.8.0/24")))
		if got != strings.Join(want, " ") {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	name := func(fqdn, container, addr string) payload.NameKey {
		return payload.NameKey{Name: fqdn, Container: container, Addr: netip.MustParseAddr(addr)}
	}

	usual, shop := payload.InUse(pfx("10.32.0.0/12")), payload.InUse(pfx("10.32.8.0/24"))
	say(a, oplog.KindName, payload.Set, usual)
	say(a, oplog.KindName, payload.Set, shop)
	say(a, oplog.KindName, payload.Set, payload.Subnet("c1", pfx("10.32.8.1/24")))
	say(a, oplog.KindName, payload.Set, name("db.weft.local.", "c1", "10.32.8.1"))
	say(a, oplog.KindName, payload.Set, name("web.weft.local.", "c2", "10.32.8.2"))
	say(a, oplog.KindName, payload.Set, name("far.weft.local.", "c2", "10.32.9.2"))
	say(a, oplog.KindName, payload.Set, name("printer.weft.local.", "", "10.32.8.3"))
	// This record is from a release that does not announce subnets.
	say(b, oplog.KindName, payload.Set, name("old.weft.local.", "c3", "10.32.8.4"))
	expect("[10.32.0.0/12 10.32.8.0/24]", "[web (10.32.8.2)]")

	say(b, oplog.KindName, payload.Set, shop)
	say(a, oplog.KindName, payload.Delete, shop)
	expect("[10.32.0.0/12 10.32.8.0/24]", "[web (10.32.8.2) old (10.32.8.4)]")

	say(b, oplog.KindDepart, 0, payload.NameKey{})
	expect("[10.32.0.0/12]", "[web (10.32.8.2)]")

	delete(logs, a.ID.ID())
	expect("[]", "[]")
}
