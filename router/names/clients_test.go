package names

import (
	"log/slog"
	"net/netip"
	"testing"

	"weft/dns"
	"weft/router/statefile/statedb"
)

func TestClientAtFallsBackToMeshAddresses(t *testing.T) {
	onMesh := netip.MustParsePrefix("10.40.0.2/24")
	onBridge := netip.MustParsePrefix("172.20.0.2/24")
	db, err := statedb.Open(t.TempDir() + "/state.db")
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()

	var inspected *dns.Client
	dnsOpts := &dns.Options{
		Upstream: []netip.AddrPort{},
		ClientAt: func(netip.Addr) *dns.Client { return inspected },
	}
	list := func() map[string]*dns.Client {
		t.Error("a lookup has listed the containers, which can block")
		return nil
	}
	nk, err := New(withIdleHooks(Options{
		Log:      slog.New(slog.DiscardHandler),
		File:     db,
		Domain:   "weft.local",
		Gateway:  gateway,
		DNS:      dnsOpts,
		Attached: clientList(list),
	}))
	if err != nil {
		t.Fatal(err)
	}

	finds := func(at netip.Prefix, want *dns.Client) {
		t.Helper()
		if got := dnsOpts.ClientAt(at.Addr()); got != want {
			t.Errorf("at %v: got %+v, want %+v", at, got, want)
		}
	}
	finds(onMesh, nil)

	stored := &dns.Client{Addrs: []netip.Prefix{onMesh}, Networks: []dns.Network{{Addr: onBridge}}}
	nk.clients.publishDescriptions(map[string]*dns.Client{"db": stored})
	finds(onMesh, stored)
	// Docker may have given the bridge address to another container since.
	finds(onBridge, nil)

	inspected = &dns.Client{Project: "shop"}
	finds(onMesh, inspected)
}

func TestSenderIsKnownByEachAddress(t *testing.T) {
	gwbridge, onMesh := netip.MustParseAddr("172.18.0.2"), pfx("10.40.0.2/24")
	guest := &dns.Client{NetNS: "guest", Addrs: []netip.Prefix{onMesh}, Networks: []dns.Network{{Addr: pfx("172.20.0.2/24")}}}
	// This container has given itself the guest's address.
	impostor := &dns.Client{NetNS: "impostor"}

	reads := 0
	cs := clients{
		list: func() map[string]*dns.Client { return map[string]*dns.Client{"guest": guest, "impostor": impostor} },
		bridgeSource: func(netNS string) netip.Addr {
			reads++
			return map[string]netip.Addr{"guest": gwbridge, "impostor": onMesh.Addr()}[netNS]
		},
	}
	cs.reloadDescriptions()
	cs.reloadDescriptions()

	for addr, want := range map[string]*dns.Client{"10.40.0.2": guest, "172.20.0.2": guest, "172.18.0.2": guest, "172.18.0.3": nil} {
		if got := cs.sender(netip.MustParseAddr(addr)); got != want {
			t.Errorf("at %s: got %+v, want %+v", addr, got, want)
		}
	}
	if reads != 2 {
		t.Errorf("the namespaces were entered %d times, want once each", reads)
	}
}

// clientList implements Attached on a host without Docker's bridge.
type clientList func() map[string]*dns.Client

func (l clientList) Bridge() netip.Addr              { return netip.Addr{} }
func (l clientList) Clients() map[string]*dns.Client { return l() }
