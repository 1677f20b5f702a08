package report

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestRenderDenied(t *testing.T) {
	addr, shop := netip.MustParseAddr, netip.MustParsePrefix("10.33.0.0/22")
	record := func(name, address, container string) DNSEntry {
		return DNSEntry{Name: name, Address: addr(address), Container: container, Peer: "b", Subnet: shop}
	}
	r := Report{
		Router: Router{
			ID:       "a",
			Nickname: "host1",
			Peers: []Peer{
				{ID: "a", Nickname: "host1", Self: true},
				{ID: "b", Nickname: "host2\x1b[2J", AllowedIPs: []string{"10.33.0.0/24"}},
			},
		},
		Networks: []Network{{Name: "shop", Subnet: shop}},
		DNS: &DNS{
			Domain: "weft.local.",
			Entries: []DNSEntry{
				record("api", "10.33.0.1", "111111111111"),
				record("api", "10.33.0.2", "222222222222"),
				record("shop-api-1", "10.33.0.1", "111111111111"),
				{Name: "zzz", Address: addr("10.33.0.1"), Peer: "b"},
				{Name: "printer", Address: addr("192.0.2.7"), Peer: "b"},
			},
		},
		Attachments: []Attachment{
			{Container: "netns:/run/netns/db", Addresses: []netip.Prefix{netip.MustParsePrefix("10.33.1.1/22")}},
		},
	}

	now := time.Unix(1000, 0)
	denial := func(source, protocol string, port uint16, age time.Duration, by string) Denial {
		target := DenialEnd{Address: addr("10.33.1.1")}
		return Denial{DenialEnd{Address: addr(source)}, target, protocol, port, 3, now.Add(-age), by, "host1", "a"}
	}
	denied := Denied{
		Incomplete: true,
		Connections: []Denial{
			denial("198.51.100.1", "sctp", 9, 5*time.Minute, DeniedByPolicy),
			denial("10.33.0.9", "icmp", 0, time.Minute, DeniedByRules),
			denial("192.0.2.7", "udp", 53, 9*time.Second, DeniedByRules),
			denial("10.33.0.1", "tcp", 5432, 2*time.Second, DeniedByRules),
		},
	}

	r.NameDenials(denied.Connections)
	want := `SOURCE                  TARGET                           PORT      PACKETS  LAST     NETWORK  DENIED BY      HOST
api (10.33.0.1)         netns:/run/netns/db (10.33.1.1)  5432/tcp  3        2s ago   shop     access rules   host1
printer (192.0.2.7)     netns:/run/netns/db (10.33.1.1)  53/udp    3        9s ago   -        access rules   host1
10.33.0.9 on host2[2J  netns:/run/netns/db (10.33.1.1)  icmp      3        60s ago  -        access rules   host1
198.51.100.1            netns:/run/netns/db (10.33.1.1)  9/sctp    3        5m ago   -        NetworkPolicy  host1
A host's list is full: further connections are denied, but not recorded.
`
	if diff := cmp.Diff(want, RenderDenied(denied, now)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestEmptyListOfDenialsNamesItsGaps(t *testing.T) {
	got := RenderDenied(Denied{Gaps: Gaps{{Host: "host3", Reason: GapOff}}}, time.Now())
	if !strings.HasPrefix(got, "SOURCE ") || !strings.HasSuffix(got, "minutes.\nThe list is incomplete for host3 (off).\n") {
		t.Errorf("want the header, a note and the gap:\n%s", got)
	}
}

func TestIPv6DenialsAreNamed(t *testing.T) {
	r := Report{
		Router:      Router{IPv6Range: netip.MustParsePrefix("fd01::/96")},
		Attachments: []Attachment{{Container: "db", Addresses: []netip.Prefix{netip.MustParsePrefix("10.33.1.1/22")}}},
	}
	d := []Denial{{
		Source: DenialEnd{Address: netip.MustParseAddr("2001:db8::a21:101")},
		Target: DenialEnd{Address: netip.MustParseAddr("fd01::a21:101")},
	}}

	r.NameDenials(d)
	if got := d[0].Source.String() + " to " + d[0].Target.String(); got != "2001:db8::a21:101 to db (fd01::a21:101)" {
		t.Errorf("denial = %s, want 2001:db8::a21:101 to db (fd01::a21:101)", got)
	}
}
