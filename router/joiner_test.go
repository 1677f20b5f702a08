package router

import (
	"fmt"
	"net/netip"
	"testing"

	"weft/mesh"
	"weft/peer"
)

func TestMemberEndpoints(t *testing.T) {
	member := func(liveness mesh.Liveness, endpoints ...string) mesh.Host {
		h := mesh.Host{Liveness: liveness}
		for _, e := range endpoints {
			h.Record.Endpoints = append(h.Record.Endpoints, netip.MustParseAddrPort(e))
		}
		return h
	}

	got := memberEndpoints([]mesh.Host{
		member(mesh.Alive, "10.0.0.1:6783", "10.0.1.1:6783", "203.0.113.7:7000"),
		member(mesh.Stopped, "10.0.0.2:6783"),
		member(mesh.Alive),
		member(mesh.Alive, "10.0.0.3:6783", "10.0.1.3:6783"),
		member(mesh.Alive, "10.0.0.4:6783"),
		member(mesh.Alive, "10.0.0.5:6783"),
	})
	if want := "[10.0.0.1:6783 203.0.113.7:7000 10.0.0.3:6783 10.0.0.4:6783]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestReachesNoTarget(t *testing.T) {
	silent := mesh.Target{Reason: mesh.Unreachable}
	joined := mesh.State{Genesis: mesh.Genesis{Creator: peer.ID{1}, Nonce: 1, Range: DefaultRange}}
	for name, tt := range map[string]struct {
		targets []mesh.Target
		st      mesh.State
		want    bool
	}{
		"no targets":     {},
		"all are silent": {targets: []mesh.Target{silent, {}}, want: true},
		"one is a host":  {targets: []mesh.Target{silent, {Peer: peer.ID{2}}}},
		"wrong secret":   {targets: []mesh.Target{silent, {Reason: mesh.WrongSecret}}},
		"joined":         {targets: []mesh.Target{silent}, st: joined},
	} {
		if got := reachesNoTarget(tt.targets, &tt.st); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
