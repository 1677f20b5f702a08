package addrspace

import (
	"slices"
	"testing"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// A record holds only the first 32 bytes of a hostname, but the host prints the whole name.
func TestLongHostnames(t *testing.T) {
	const (
		ec2  = "ip-172-31-10-11.eu-west-1.compute.internal"
		pool = "gke-production-default-pool-1a2b3c4d-"
	)
	st := &mesh.State{Hosts: []mesh.Host{
		{ID: peer.ID{1}, Record: mesh.Record{Nickname: ec2[:32]}, Liveness: mesh.Alive},
		{ID: peer.ID{2}, Record: mesh.Record{Nickname: pool[:32]}, Liveness: mesh.Alive},
		{ID: peer.ID{3}, Record: mesh.Record{Nickname: pool[:32]}, Liveness: mesh.Evicted},
	}}

	for _, test := range []struct {
		name, argument string
		want           peer.ID // zero: an error
	}{
		{"the whole hostname", ec2, peer.ID{1}},
		{"the nickname", ec2[:32], peer.ID{1}},
		{"a list in one argument", ec2 + ",host2", peer.ID{}},
		{"a hostname that may be the evicted host's", pool + "x7k2", peer.ID{}},
	} {
		t.Run(test.name, func(t *testing.T) {
			if h, err := FindPeer(st, test.argument); h.ID != test.want || (err == nil) == test.want.IsZero() {
				t.Errorf("FindPeer(%q) = %v, %v; want %v", test.argument, h.ID, err, test.want)
			}
		})
	}

	t.Run("a seed host", func(t *testing.T) {
		if known, missing := (Init{seedNames: []string{ec2}}).resolveSeeds(st); !slices.Equal(known, []ipam.HostID{{1}}) {
			t.Errorf("the owners are %v, and %q are missing", known, missing)
		}
	})
}
