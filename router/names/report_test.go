package names

import (
	"net/netip"
	"slices"
	"testing"

	"weft/router/payload"
)

func TestMarkersAreNotListed(t *testing.T) {
	listed := []announcedName{
		{Name: "web.weft.local.", Container: "c1"},
		{Name: "db.weft.local.", Container: "c2"},
		{Name: "c2.db.weft.local.", Container: "c2"},
		{Name: "db.weft.local.", Container: "c2", Type: payload.TypeSRV, Data: "c2.db.weft.local."},
	}
	marker := announcedName{Name: "c1.web.weft.local.", Container: "c1"}
	if got := withoutMarkers(append(slices.Clone(listed), marker)); !slices.Equal(got, listed) {
		t.Errorf("got %v, want %v", got, listed)
	}
}

func TestCanonicalNames(t *testing.T) {
	name := func(container, name string) announcedName {
		return announcedName{Name: name + ".weft.local.", Container: container, Addr: netip.IPv6Loopback()}
	}
	all := []announcedName{name("c1", "shop-web-1"), name("c1", "web"), name("c1", "c1.shop-web-1"), name("c2", "shop-web-1")}
	for i, n := range all {
		if got := newCanonicalTest(all)(n); got != (i == 0) {
			t.Errorf("%s of %s is canonical: %t, want only the first name", n.Name, n.Container, got)
		}
	}
}
