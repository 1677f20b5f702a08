package subnetroutes

import (
	"net/netip"
	"strings"
	"testing"
)

func TestDroppedNetworksWarning(t *testing.T) {
	lan := netip.MustParsePrefix("192.168.1.0/24")
	if got := droppedNetworksWarning(lan, []string{"shop"}, []string{"blog", "shop"}); got != nil {
		t.Errorf("a longer list gets the warning %q", got)
	}

	got := strings.Join(droppedNetworksWarning(lan, []string{"shop", "wiki"}, []string{"blog", "wiki"}), "\n")
	const want = "the route 192.168.1.0/24 no longer lists shop, because --network replaces the list; to keep all: " +
		"weft expose --route 192.168.1.0/24 --network shop,blog,wiki"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
