package ipam

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

func TestDonate(t *testing.T) {
	for _, tc := range []struct {
		name, ring, subnet string
		used               []string
		want               string
	}{
		{"the highest 256 below the end", "10.32.0.0/12 v1 - A", "", nil, "10.47.254.0/24 v2"},
		{"the highest free ones", "10.32.0.0/12 v1 - A", "", []string{"10.47.254.1"}, "10.47.253.0/24 v2"},
		{"below the last grant", "10.32.0.0/12 v1 - A\n10.47.255.0/24 v2 A B", "", nil, "10.47.254.0/24 v2"},
		{"beside a half that an older release granted", "10.32.0.0/12 v1 - A\n10.40.0.0/13 v2 A B", "", nil, "10.39.255.0/24 v2"},
		{"as much again", "10.32.0.0/12 v1 - A\n10.47.254.0/23 v2 A I", "", nil, "10.47.252.0/23 v2"},
		{"a single address is no first grant", "10.32.0.0/12 v1 - A\n10.33.0.7/32 v2 A I", "", nil, "10.47.254.0/24 v2"},
		{"half of a small donor's", "10.32.0.0/12 v1 - B\n10.47.255.0/24 v2 B A", "", nil, "10.47.255.0/25 v3"},
		{"16 of a /22", "10.32.0.0/12 v1 - A", "10.32.4.0/22", nil, "10.32.7.224/28 v2"},
		{"4 of a /24", "10.32.0.0/12 v1 - A", "10.32.1.0/24", nil, "10.32.1.236/30 v2"},
		{"a /25 has no ends", "10.32.0.0/12 v1 - A", "10.32.1.0/25", nil, "10.32.1.124/30 v2"},
		{"an end if nothing else is free", "10.0.0.0/24 v1 - B\n10.0.0.240/28 v2 B A", "", nil, "10.0.0.252/30 v3"},
		{"one address before an end", "10.0.0.0/24 v1 - B\n10.0.0.0/28 v2 B A\n10.0.0.99/32 v2 B A", "", nil, "10.0.0.99/32 v3"},
		{"a subnet that is another's", "10.32.0.0/12 v1 - A\n10.40.0.0/13 v2 A B", "10.40.0.0/24", nil, ""},
		{"a subnet elsewhere", "10.32.0.0/12 v1 - A", "192.168.0.0/24", nil, ""},
		{"a subnet around the range", "10.32.0.0/12 v1 - A", "10.0.0.0/8", nil, "10.47.255.0/24 v2"},
		{"each part with its version", "10.0.0.0/28 v1 - B\n10.0.0.0/30 v2 B A\n10.0.0.8/30 v2 B C\n10.0.0.8/30 v3 C A", "", []string{"10.0.0.9"}, "10.0.0.0/30 v3"},
		{"everything is used", "10.0.0.0/31 v1 - A", "", []string{"10.0.0.0", "10.0.0.1"}, ""},
		{"one address has no half", "10.0.0.0/24 v1 - B\n10.0.0.7/32 v2 B A", "", nil, ""},
		{"unless it is asked for by name", "10.0.0.0/24 v1 - B\n10.0.0.7/32 v2 B A", "10.0.0.7/32", nil, "10.0.0.7/32 v3"},
		{"not if it is used", "10.0.0.0/24 v1 - B\n10.0.0.7/32 v2 B A", "10.0.0.7/32", []string{"10.0.0.7"}, ""},
		{"one address out of many", "10.32.0.0/12 v1 - A", "10.32.0.9/32", []string{"10.32.0.1"}, "10.32.0.9/32 v2"},
		{"one of two", "10.0.0.0/24 v1 - B\n10.0.0.6/31 v2 B A", "", []string{"10.0.0.6"}, "10.0.0.7/32 v3"},
		{"not the address that nobody can use", "10.0.0.0/24 v1 - B\n10.0.0.0/31 v2 B A", "", []string{"10.0.0.1"}, ""},
		{"nor when a block is cut", "10.0.0.0/24 v1 - B\n10.0.0.0/31 v2 B A", "10.0.0.0/24", nil, "10.0.0.1/32 v3"},
		{"the broadcast address neither", "10.0.0.0/24 v1 - B\n10.0.0.254/31 v2 B A", "10.0.0.0/24", []string{"10.0.0.254"}, ""},
		{"IPv6", "fd00::/64 v1 - A", "", []string{"fd00::1"}, "fd00::ffff:ffff:ffff:fe00/120 v2"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			gs := grants(t, tc.ring)
			r, _ := NewRing(gs[0].Prefix, nil, gs)
			var subnet netip.Prefix
			if tc.subnet != "" {
				subnet = pfx(tc.subnet)
			}

			got := ""
			for _, g := range Donate(r, host(1), host(9), usedIn(tc.used...), subnet) {
				if g.From != host(1) || g.To != host(9) {
					t.Errorf("%v is not from A to I", g)
				}
				got += fmt.Sprintf("%v v%d\n", g.Prefix, g.Version)
			}
			if diff := cmp.Diff(lines(normalizePrefixes(tc.want)), lines(got)); diff != "" {
				t.Errorf("grants differ (-want +got):\n%s", diff)
			}
		})
	}
}

// normalizePrefixes formats prefixes as netip does.
func normalizePrefixes(s string) string {
	out := ""
	for l := range lineSeq(s) {
		var p, v string
		fmt.Sscan(l, &p, &v)
		out += pfx(p).String() + " " + v + "\n"
	}
	return out
}

func TestDonateToOneself(t *testing.T) {
	r, _ := NewRing(pfx("10.32.0.0/12"), nil, grants(t, "10.32.0.0/12 v1 - A"))
	for _, gs := range [][]Grant{
		Donate(r, host(1), host(1), none, netip.Prefix{}), Donate(r, host(1), HostID{}, none, netip.Prefix{}),
		Donate(r, HostID{}, host(2), none, netip.Prefix{}), HandOver(r, host(1), host(1)), HandOver(r, host(1), HostID{}), HandOver(r, host(2), host(1)),
	} {
		if gs != nil {
			t.Errorf("granted %v, want nothing", gs)
		}
	}
}

func TestHandOver(t *testing.T) {
	gs := grants(t, "10.32.0.0/12 v1 - A\n10.40.0.0/13 v2 A B\n10.40.0.0/14 v3 B A")
	r, _ := NewRing(gs[0].Prefix, nil, gs)
	r, conflicts := NewRing(gs[0].Prefix, nil, append(gs, HandOver(r, host(1), host(2))...))
	if want := "10.32.0.0/13 B v2\n10.40.0.0/14 B v4\n10.44.0.0/14 B v2"; len(conflicts) > 0 || lines(show(r)) != want {
		t.Errorf("after the hand-over:\n%s", show(r))
	}
}

// For any ownership and usage, a donation is free, belongs to the donor, is at most half of its space, and causes no
// conflict.
func TestDonateGrantsOnlyFreeSpace(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		whole := rapid.SampledFrom([]netip.Prefix{pfx("10.0.0.0/27"), pfx("fd00::/123")}).Draw(t, "whole")
		gs := []Grant{Seed(whole, host(1))}
		ring, _ := NewRing(whole, nil, gs)
		for range rapid.IntRange(0, 6).Draw(t, "gifts") {
			g := drawGrant(t, whole)
			for _, p := range ring.Blocks() {
				if q, ok := intersect(p.Prefix, g.Prefix); ok && p.Owner != g.To {
					gs = append(gs, Grant{Prefix: q, From: p.Owner, To: g.To, Version: p.Version + 1})
				}
			}
			ring, _ = NewRing(whole, nil, gs)
		}

		taken := map[netip.Addr]bool{}
		for _, a := range addrs(whole) {
			taken[a] = rapid.IntRange(0, 7).Draw(t, "used") == 0
		}
		used := func(p netip.Prefix) bool {
			for _, a := range addrs(p) {
				if taken[a] {
					return true
				}
			}
			return false
		}
		subnet := rapid.SampledFrom([]netip.Prefix{{}, whole, netip.PrefixFrom(whole.Addr(), whole.Bits()+2)}).Draw(t, "subnet")
		gift := Donate(ring, host(1), host(4), used, subnet)

		owned, given := 0, 0
		for _, a := range addrs(whole) {
			if ring.Owner(a) == host(1) && (!subnet.IsValid() || subnet.Contains(a)) {
				owned++
			}
		}
		for _, g := range gift {
			for _, a := range addrs(g.Prefix) {
				given++
				if taken[a] || ring.Owner(a) != host(1) || (subnet.IsValid() && !subnet.Contains(a)) {
					t.Fatalf("granted %v: used %v, owner %s", a, taken[a], letter(ring.Owner(a)))
				}
			}
		}
		if given > owned/2 || len(gift) > maxDonation {
			t.Fatalf("granted %d of %d addresses in %d blocks", given, owned, len(gift))
		}

		after, conflicts := NewRing(whole, nil, append(gs, gift...))
		if len(conflicts) > 0 {
			t.Fatalf("the grants conflict: %v", conflicts)
		}
		for _, g := range gift {
			for _, a := range addrs(g.Prefix) {
				if after.Owner(a) != host(4) {
					t.Fatalf("%v was granted, but belongs to %s", a, letter(after.Owner(a)))
				}
			}
		}
	})
}

// Among blocks of equal size, the one that merges with a block of the requester is granted.
func TestDonateMerges(t *testing.T) {
	whole := pfx("10.0.0.0/24")
	r, _ := NewRing(whole, nil, []Grant{Seed(whole, host(1)), {Prefix: pfx("10.0.0.64/30"), From: host(1), To: host(2), Version: 2}})
	used := usedIn("10.0.0.200")
	for who, want := range map[HostID]string{host(2): "10.0.0.68/30", host(3): "10.0.0.236/30"} {
		gs := Donate(r, host(1), who, used, whole)
		if len(gs) == 0 || gs[0].Prefix != pfx(want) {
			t.Errorf("%s is given %v, want %s", letter(who), gs, want)
		}
	}
}

// A request for a wider subnet gets no space from a subnet in use, and that subnet does not fragment the rest.
func TestDonateAvoidsSubnetsInUse(t *testing.T) {
	whole := pfx("10.32.0.0/12")
	r, _ := NewRing(whole, nil, []Grant{Seed(whole, host(1))})
	none := func(netip.Prefix) bool { return false }
	for _, tc := range []struct {
		subnet, inUse, want string
	}{
		{"10.32.0.0/12", "10.47.255.0/24", "10.47.254.0/24"},
		{"10.32.0.0/12", "10.40.0.0/13", "10.39.255.0/24"},
		{"10.40.0.0/13", "10.40.0.0/13", "10.47.254.0/24"}, // for its own containers
		{"10.40.0.0/16", "10.40.0.0/13", "10.40.254.0/24"},
		{"10.40.0.1/32", "10.40.0.0/13", "10.40.0.1/32"},
	} {
		var got []string
		for _, g := range Donate(r, host(1), host(2), none, pfx(tc.subnet), pfx(tc.inUse)) {
			got = append(got, g.Prefix.String())
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("asked for %s, while %s is in use: gives %v, want %s", tc.subnet, tc.inUse, got, tc.want)
		}
	}
}
