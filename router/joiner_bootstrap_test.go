package router

import (
	"net/netip"
	"strings"
	"testing"

	"weft/mesh"
	"weft/peer"
	"weft/router/membership"
)

// The first host recovers its lost state or token from a peer, and must not claim to have created a mesh.
func TestRecoveryIsNotReportedAsCreation(t *testing.T) {
	self := peer.ID{1}
	st := &mesh.State{Self: self, Genesis: mesh.Genesis{Creator: self, Nonce: 1}}
	for _, c := range []struct {
		member  membership.Membership
		token   string
		created bool
	}{
		{membership.Membership{}, "", true},
		{membership.Membership{Lost: true}, "", false},
		{membership.Membership{LostToken: true}, "token", false},
		{membership.Membership{LostToken: true}, "", true}, // it replaces the mesh
	} {
		j := &joiner{shared: &shared{member: c.member, opts: Options{Token: c.token}}}
		if got := j.bootstrappedHere(st); got != c.created {
			t.Errorf("%+v: bootstrappedHere = %t", c, got)
		}
	}
}

func TestWaitsForPrivate(t *testing.T) {
	private := mesh.Target{Resolved: netip.MustParseAddrPort("10.0.0.4:6783"), Reason: mesh.Unreachable}
	public := mesh.Target{Resolved: netip.MustParseAddrPort("203.0.113.1:6783"), Reason: mesh.Unreachable}
	self := mesh.Target{Resolved: private.Resolved, State: "self"}

	for name, tt := range map[string]struct {
		targets []mesh.Target
		st      mesh.State
		want    bool
	}{
		"no targets":                    {},
		"private":                       {targets: []mesh.Target{private}, want: true},
		"one is public":                 {targets: []mesh.Target{private, public}},
		"one does not resolve":          {targets: []mesh.Target{private, {Reason: mesh.Unreachable}}},
		"joined":                        {targets: []mesh.Target{private}, st: mesh.State{Genesis: mesh.Genesis{Creator: peer.ID{1}, Nonce: 1, Range: DefaultRange}}},
		"weft is not running there":     {targets: []mesh.Target{{Resolved: private.Resolved, Reason: mesh.Unreachable, Refused: true}}},
		"wrong secret":                  {targets: []mesh.Target{{Resolved: private.Resolved, Reason: mesh.WrongSecret}}},
		"the same address in both VPCs": {targets: []mesh.Target{self}, want: true},
		"its own entry in a peer list":  {targets: []mesh.Target{self}, st: mesh.State{Bootstrap: mesh.BootstrapProgress{Hosts: 1}}},
	} {
		if got := waitsForPrivate(tt.targets, &tt.st); got != tt.want {
			t.Errorf("%s: %v, want %v", name, got, tt.want)
		}
	}
}

// A host whose peer list has only itself is alone, and need not hear from a peer after a reboot. The awaited peers are
// reported, with a hint on how to proceed.
func TestAwaitedPeersAreReported(t *testing.T) {
	for _, tc := range []struct {
		p        mesh.BootstrapProgress
		password bool
		want     []string
	}{
		{mesh.BootstrapProgress{}, true, nil},
		{mesh.BootstrapProgress{First: "host1:6783", Hosts: 3, Reachable: 2}, true, []string{"host1:6783", "not been reached", "`weft stop`", "password and flags but no peers"}},
		{mesh.BootstrapProgress{First: "host1:6783", Hosts: 3, Reachable: 2}, false, []string{"host1:6783", "`weft reset`", "`weft launch`"}},
		{mesh.BootstrapProgress{First: "host1:6783", Hosts: 3, Reachable: 1, SelfIsFirst: true, FirstResponded: true}, true, []string{"this host", "once 2 of the 3 listed hosts accept its connections", "firewall or NAT", "weft stop"}},
		{mesh.BootstrapProgress{First: "host1:6783", Hosts: 2, Reachable: 2, SelfIsFirst: true, FirstResponded: true, WithOtherList: []string{"host2:6783"}}, true, []string{"once 2 of the 2", "do not: host2:6783", "same order"}},
		{mesh.BootstrapProgress{First: "host1:6783", Hosts: 3, Reachable: 2, FirstResponded: true}, true, []string{"in a moment, provided that 2 of the 3"}},
	} {
		got := strings.Join(describeBootstrapWait(tc.p, tc.password), "\n")

		for _, w := range tc.want {
			if !strings.Contains(got, w) {
				t.Errorf("%+v: %q is missing in:\n%s", tc.p, w, got)
			}
		}
		if tc.want == nil && got != "" {
			t.Errorf("%+v is reported as %q, want nothing", tc.p, got)
		}
	}
}
