package router

import (
	"testing"

	"weft/api/report"
	"weft/mesh"
	"weft/peer"
)

func TestWhichCopiesNeedForce(t *testing.T) {
	up, down := mesh.Host{ID: peer.ID{1}, Liveness: mesh.Alive}, mesh.Host{ID: peer.ID{2}, Liveness: mesh.Stopped}
	names := &report.DNS{Entries: []report.DNSEntry{
		{Peer: up.ID.String(), Container: "running"},
		{Peer: up.ID.String(), Container: "starting", Unhealthy: true},
		{Peer: down.ID.String(), Container: "running", Hidden: true},
	}}

	for _, tt := range []struct {
		names     *report.DNS
		host      mesh.Host
		container string
		want      bool
	}{
		{names, up, "running", true},
		{names, up, "starting", true},
		{names, up, "stopped", false},
		{names, down, "running", false},
		{nil, up, "stopped", true},
		{nil, down, "running", false},
	} {
		if got := liveIn(tt.names)(tt.host, tt.container); got != tt.want {
			t.Errorf("%s on a host that is %v, with DNS: %v, is live: %v", tt.container, tt.host.Liveness, tt.names != nil, got)
		}
	}
}
