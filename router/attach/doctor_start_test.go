package attach

import (
	"net/netip"
	"strings"
	"testing"
	"time"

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

func TestLosesStaticIP(t *testing.T) {
	static, former := netip.MustParseAddr("10.40.1.5"), pfx("10.40.1.0/29")
	removed := networkRecord{Subnet: former, Removed: time.Now()}
	withoutSubnet := networkRecord{Name: "shop", Token: netip.MustParseAddr("169.254.54.1")}

	for _, tc := range []struct {
		name     string
		networks []networkRecord
		want     bool
	}{
		{"still missing", []networkRecord{removed}, false},
		{"the same subnet", []networkRecord{removed, {Name: "shop", Subnet: former}}, false},
		{"another subnet", []networkRecord{removed, {Name: "shop", Subnet: pfx("10.41.0.0/24")}}, true},
		{"no --subnet, as before", []networkRecord{withoutSubnet}, false},
		{"no --subnet, unlike before", []networkRecord{removed, withoutSubnet}, true},
		{"no --subnet, and another network has the former", []networkRecord{{Name: "blog", Subnet: former}, withoutSubnet}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			h := joined(t)
			h.store.with(func(tx *storeTx) {
				tx.networks["default"] = networkRecord{Name: "weft", Subnet: wholeRange}
				for _, n := range tc.networks {
					tx.networks["id-"+n.Name] = n
				}
			})

			examiner := Examiner{h.Manager}
			if got := examiner.losesStaticIP("shop", static); got != tc.want {
				t.Errorf("losesStaticIP = %t, want %t", got, tc.want)
			}
			if examiner.losesStaticIP("shop", netip.Addr{}) {
				t.Error("a container without a static IP loses one")
			}
		})
	}
}
