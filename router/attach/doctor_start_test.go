package attach

import (
	"strings"
	"testing"

	"weft/docker"
)

func TestIsRemovedNetwork(t *testing.T) {
	inv := docker.Inventory{Networks: []docker.ListedNetwork{{ID: "a1b2", Name: "shop"}, {ID: "c3", Name: "bridge"}}}
	for _, tc := range []struct {
		what, name, id string
		want           bool
	}{
		{"present", "shop", "a1b2", false},
		{"replaced", "shop", "old", true},
		{"pruned", "blog", "old", true},
		{"never started", "shop", "", false},
		{"never started, and given by ID", "a1", "", false},
		{"never started, and pruned", "blog", "", true},
		{"the default bridge of an earlier daemon", "bridge", "old", false},
		{"an idle Swarm overlay", "overlay", strings.Repeat("x", 25), false},
	} {
		if got := isRemovedNetwork(inv, docker.Endpoint{Network: tc.name, NetworkID: tc.id}); got != tc.want {
			t.Errorf("%s: got %v", tc.what, got)
		}
	}
}
