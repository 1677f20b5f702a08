package attach

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"weft/ipam"
	"weft/router/payload"
)

// Names are removed from a container's addresses, and the affected addresses are reported.
func TestRemoveName(t *testing.T) {
	h := joined(t)
	one, two := pfx("10.32.0.1/12"), pfx("10.33.0.1/16")
	a := &attachment{Key: "netns:/a", Name: "c1", Addrs: []netip.Prefix{one, two}}
	for _, name := range []string{"a.weft.local.", "b.weft.local."} {
		a.addName(attachedName{FQDN: name, Addr: one.Addr()})
	}
	a.addName(attachedName{FQDN: "a.weft.local.", Addr: two.Addr()})

	for _, tc := range []struct {
		fqdn string
		ips  []netip.Addr
		gone []netip.Addr // one for each name
		left int
	}{
		{"", nil, []netip.Addr{one.Addr(), one.Addr(), two.Addr()}, 0},
		{"", []netip.Addr{one.Addr()}, []netip.Addr{one.Addr(), one.Addr()}, 1},
		{"a.weft.local.", nil, []netip.Addr{one.Addr(), two.Addr()}, 1},
		{"a.weft.local.", []netip.Addr{two.Addr()}, []netip.Addr{two.Addr()}, 2},
		{"c.weft.local.", nil, nil, 3},
	} {
		h.stored(a.clone())
		gone, err := h.RemoveName(t.Context(), "c1", tc.fqdn, tc.ips)
		if n := len(h.store.txData.attached[a.Key].Names); err != nil || !slices.Equal(gone, tc.gone) || n != tc.left {
			t.Errorf("removing %q from %v: removed at %v, %d names left, error %v; want %v and %d",
				tc.fqdn, tc.ips, gone, n, err, tc.gone, tc.left)
		}
	}
}

// Names of addresses in the range are not announced until the owner of those addresses is known. Other names are.
func TestNamesAreWithheldWhileStateMayBeStale(t *testing.T) {
	h := joined(t)
	within, outside := pfx("10.32.0.1/12"), pfx("192.0.2.1/24")
	h.store.txData.attached["c"] = &attachment{
		Key:     "c",
		Addrs:   []netip.Prefix{within, outside},
		running: true,
		Names:   []attachedName{{FQDN: "web.weft.local.", Addr: within.Addr()}, {FQDN: "web.weft.local.", Addr: outside.Addr()}},
	}
	subnet := payload.Subnet("c", outside) // the other address is in the default subnet

	for _, tc := range []struct {
		what   string
		others ipam.UnusableAddrs
		want   int
	}{
		{"in doubt", ipam.UnusableAddrs{Unconfirmed: wholeRange}, 1},
		{"without doubt", ipam.UnusableAddrs{}, 2},
		{"when one address is another host's", ipam.UnusableAddrs{
			Lost: []ipam.Allocation{{Container: "c", Addr: within}},
		}, 1},
	} {
		names, _, changed := h.RecordsToPublish(wholeRange, wholeRange, tc.others, false, 0)
		if !names[subnet] {
			t.Errorf("%s, the subnet of %v is not announced: %v", tc.what, outside, names)
		}
		if !names[payload.InUse(wholeRange)] {
			t.Errorf("%s, the range is not announced as in use: %v", tc.what, names)
		}
		delete(names, subnet)
		delete(names, payload.InUse(wholeRange))
		if !changed || len(names) != tc.want {
			t.Errorf("%s, %d names are announced, want %d", tc.what, len(names), tc.want)
		}
		if !slices.ContainsFunc(slices.Collect(maps.Keys(names)), func(k payload.NameKey) bool { return k.Addr == outside.Addr() }) {
			t.Errorf("%s, the name of an address outside the range is not announced", tc.what)
		}
	}
}

func TestUnnamedContainersAreCounted(t *testing.T) {
	h := joined(t)
	addr := pfx("10.32.0.1/12")
	for _, a := range []*attachment{
		{Key: "quiet", running: true},
		{Key: "netns:/a", running: true},
		{Key: "named", running: true, Names: []attachedName{{FQDN: "web.weft.local.", Addr: addr.Addr()}}},
		{Key: "stopped"},
		{Key: "starting", running: true, starting: true},
		{Key: ownPrefix + "publish", running: true},
		{Key: reservationPrefix + "x", running: true},
	} {
		a.Addrs = []netip.Prefix{addr}
		h.store.txData.attached[a.Key] = a
	}

	names, _, _ := h.RecordsToPublish(wholeRange, wholeRange, ipam.UnusableAddrs{}, true, 0)
	if !names[payload.Unnamed(2)] {
		t.Errorf("two unnamed containers are not announced: %v", names)
	}
}
