package dns

import (
	"fmt"
	"net/netip"
	"testing"

	miekg "github.com/miekg/dns"
)

// The network other has only IPv4. web is on all three networks, and has a replica on the last of them.
func TestOneAddressEach(t *testing.T) {
	const replicaID = "dddddddddddd"
	records := []Record{
		addressRecord("web", "10.40.3.5/24", replicaID),
		addressRecord("alias", "10.40.2.1/24", webID),
		{Name: "web.weft.local.", Port: 80, Target: "lb.weft.local.", ContainerID: webID, Host: "h1"},
		{Name: "www.weft.local.", Target: "lb.weft.local.", Host: "h1"},
		markRecord("lb", webID, "h1"),
	}
	var vs VirtualIPs
	for i, n := range []Network{front, back, other} {
		for _, name := range []string{"web", "my.web", "lb"} {
			records = append(records, addressRecord(name, fmt.Sprintf("10.40.%d.1/24", i+1), webID))
		}
		vs.Add("lb.weft.local.", n.Addr.Masked(), netip.AddrFrom4([4]byte{250, 40, byte(i + 1), 9}))
	}
	table := NewTable("weft.local", nil, records).WithVirtualIPs(vs).WithIPv6(netip.MustParsePrefix("fd00:1::/96"), dualStackHosts{})

	for _, c := range []struct {
		name  string
		qtype uint16
		on    []Network
		want  string
	}{
		{"web", miekg.TypeA, []Network{front, back, other}, "10.40.1.1 10.40.3.5"},
		{"web", miekg.TypeA, []Network{back, other, front}, "10.40.2.1 10.40.3.5"},
		{"web", miekg.TypeA, []Network{bridge, other, front, back}, "10.40.3.1 10.40.3.5"},
		{"my.web", miekg.TypeA, []Network{back, front}, "10.40.2.1"},
		{"alias", miekg.TypeA, []Network{front, back}, "10.40.2.1"},
		{webID, miekg.TypeA, []Network{front, back}, "10.40.1.1"},
		{"web", miekg.TypeAAAA, []Network{front, back}, "fd00:1::a28:101"},
		{"web", miekg.TypeAAAA, []Network{other, back, front}, "fd00:1::a28:201"},
		{"lb", miekg.TypeA, []Network{back, front}, "250.40.2.9"},
		{"tasks.lb", miekg.TypeA, []Network{back, front}, "10.40.2.1"},
		{"tasks.lb", miekg.TypeAAAA, []Network{back, front}, "fd00:1::a28:201"},
		{"web", miekg.TypeSRV, []Network{back, front}, "lb.weft.local."},
		{"web.shop_front", miekg.TypeA, []Network{back, front}, "10.40.1.1"},
		{"web.weft.local", miekg.TypeA, []Network{back, front}, "10.40.1.1 10.40.2.1"},
		{"www", miekg.TypeA, []Network{back, front}, "250.40.1.9 250.40.2.9 lb.weft.local."},
	} {
		if got := answerOf(replyFrom(t, table, queryFrom(c.name, c.qtype, c.on...))); got != c.want {
			t.Errorf("%s %s on %v: got %s, want %s", c.name, miekg.TypeToString[c.qtype], c.on, got, c.want)
		}
	}

	// An address that was attached manually is not on a Docker network.
	for _, networks := range [][]Network{nil, {back, other}} {
		q := queryFrom("web", miekg.TypeA, networks...)
		q.subnets = []netip.Prefix{front.Addr, back.Addr}
		if got, want := answerOf(replyFrom(t, table, q)), "10.40.1.1 10.40.2.1"; got != want {
			t.Errorf("with the Docker networks %v: got %s, want %s", networks, got, want)
		}
	}
}

// BenchmarkShortName answers a client on two networks for a service whose replicas are on both.
func BenchmarkShortName(b *testing.B) {
	for _, replicas := range []int{1, 100} {
		b.Run(fmt.Sprint(replicas), func(b *testing.B) {
			var records []Record
			for i := range replicas {
				id := fmt.Sprintf("%012x", i)
				records = append(records, projectRecord(id, "h1", "shop"),
					addressRecord("web", fmt.Sprintf("10.40.1.%d/24", 10+i), id),
					addressRecord("web", fmt.Sprintf("10.40.2.%d/24", 10+i), id))
			}
			table := NewTable("weft.local", nil, records)
			q := queryFrom("web", miekg.TypeA, inProject(front), back)
			q.project, q.ownSubnets, q.isolated = "shop", []netip.Prefix{front.Addr.Masked()}, true

			var reply []byte
			b.ReportAllocs()
			for b.Loop() {
				reply, _, _ = table.answer(reply, q, 1)
			}
		})
	}
}
