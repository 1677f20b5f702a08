package router

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"weft/mesh"
	"weft/peer"
	"weft/router/report"
)

func TestWaitsForPrivate(t *testing.T) {
	private := mesh.Target{Resolved: netip.MustParseAddrPort("10.0.0.4:6783"), Reason: mesh.Unreachable}
	public := mesh.Target{Resolved: netip.MustParseAddrPort("203.0.113.1:6783"), Reason: mesh.Unreachable}
	self := mesh.Target{Resolved: private.Resolved, State: "self"}
	for name, c := range map[string]struct {
		targets []mesh.Target
		st      mesh.State
		want    bool
	}{
		"no targets":                    {},
		"private":                       {targets: []mesh.Target{private}, want: true},
		"one is public":                 {targets: []mesh.Target{private, public}},
		"one does not resolve":          {targets: []mesh.Target{private, {Reason: mesh.Unreachable}}},
		"joined":                        {targets: []mesh.Target{private}, st: mesh.State{Founding: mesh.Founding{Founder: peer.ID{1}, Nonce: 1, Range: DefaultRange}}},
		"weft is not running there":     {targets: []mesh.Target{{Resolved: private.Resolved, Reason: mesh.Unreachable, Refused: true}}},
		"wrong secret":                  {targets: []mesh.Target{{Resolved: private.Resolved, Reason: mesh.WrongSecret}}},
		"the same address in both VPCs": {targets: []mesh.Target{self}, want: true},
		"its own entry in a peer list":  {targets: []mesh.Target{self}, st: mesh.State{Prospect: mesh.Prospect{Hosts: 1}}},
	} {
		if got := waitsForPrivate(c.targets, &c.st); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestInvitationAddresses(t *testing.T) {
	got := withPort([]string{"host1", "host2:1", "2001:db8::1", "[2001:db8::2]"}, 7000)
	if want := "host1:7000 host2:1 [2001:db8::1]:7000 [2001:db8::2]:7000"; strings.Join(got, " ") != want {
		t.Errorf("withPort returns %q, want %s", got, want)
	}
	silent := errors.New("no answer")
	for _, c := range []struct {
		endpoints string
		err       error
		private   bool
	}{
		{"10.0.0.4:6783 [fd00::4]:6783", silent, true},
		{"10.0.0.4:6783", &mesh.CallError{}, false},
		{"203.0.113.1:6783 10.0.0.4:6783", silent, false},
		{"host1:6783 10.0.0.4:6783", silent, false},
	} {
		if tip := invitationTip(strings.Fields(c.endpoints), c.err); strings.Contains(tip, report.PrivateAddresses) != c.private {
			t.Errorf("%s, %T: the hint is %q", c.endpoints, c.err, tip)
		}
	}
}

// The recovery drops the addresses that it has borrowed. A target that was given without its port is not one of them.
func TestRecoveryKeepsOwnTarget(t *testing.T) {
	var m membership
	m.recoverFrom(recovery{Targets: []string{"203.0.113.1"}, Peers: []string{"203.0.113.1:6783", "203.0.113.2:6783"}}, Options{})
	if got := strings.Join(m.Borrowed, " "); got != "203.0.113.2:6783" {
		t.Errorf("borrowed %q, want only the second peer", got)
	}
}

func TestRecoveryAddressesOfHostBehindNAT(t *testing.T) {
	at := netip.MustParseAddrPort
	lan, vpn, public := at("192.168.1.2:6783"), at("100.64.0.2:6783"), at("203.0.113.2:6783")
	for name, c := range map[string]struct {
		heard    netip.AddrPort
		withheld []netip.AddrPort
		recovery []netip.AddrPort
	}{
		"never heard":   {recovery: []netip.AddrPort{lan}},
		"advertised":    {heard: vpn, recovery: []netip.AddrPort{vpn}},
		"behind NAT":    {heard: public, recovery: []netip.AddrPort{lan, public}},
		"down for long": {heard: public, withheld: []netip.AddrPort{lan}, recovery: []netip.AddrPort{lan, public}},
	} {
		h := mesh.Host{Record: mesh.Record{Endpoints: []netip.AddrPort{lan, vpn}}, LastHeard: c.heard, Withheld: c.withheld}
		if got := recentPeers([]mesh.Host{h}); fmt.Sprint(got) != fmt.Sprint(c.recovery) {
			t.Errorf("%s: the recovery file has %v, want %v", name, got, c.recovery)
		}
	}
}
