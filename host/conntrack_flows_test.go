package host

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// addFlow creates the conntrack entry of a UDP flow to a port. addrs are the client and the server, before and then
// after translation.
func addFlow(port uint16, addrs [4]string) error {
	tuple := func(from, to string, fromPort, toPort uint16) netlink.IPTuple {
		return netlink.IPTuple{
			Protocol: unix.IPPROTO_UDP,
			SrcIP:    net.ParseIP(from).To4(),
			DstIP:    net.ParseIP(to).To4(),
			SrcPort:  fromPort,
			DstPort:  toPort,
		}
	}
	return netlink.ConntrackCreate(netlink.ConntrackTable, netlink.FAMILY_V4, &netlink.ConntrackFlow{
		FamilyType: netlink.FAMILY_V4,
		Forward:    tuple(addrs[0], addrs[1], 40000, port),
		Reverse:    tuple(addrs[3], addrs[2], port, 40000),
		TimeOut:    300,
	})
}

func TestDeleteFlowsAtFindsEveryPosition(t *testing.T) {
	if !kernelFiltersFlows() {
		t.Skip("the kernel cannot filter conntrack entries")
	}

	const released = "10.32.0.9"
	others := [4]string{"10.32.0.1", "10.32.0.2", "10.32.0.3", "10.32.0.4"}
	var offered, left []uint16
	var err error
	newSpace(t).in(func() {
		for i := range 5 { // the flow to port 5 is unrelated
			addrs := others
			if i < len(addrs) {
				addrs[i] = released
			}
			err = addFlow(uint16(i+1), addrs)
			if err != nil {
				return
			}
		}

		err = deleteFlowsAt(netip.MustParseAddr(released), func(f flow) bool {
			offered = append(offered, f.original.server.Port())
			return f.original.server.Port() != 5
		})
		if err != nil {
			return
		}
		err = deleteFlows(unix.AF_INET, func(f flow) bool {
			left = append(left, f.translated.server.Port())
			return false
		})
	})
	if err != nil {
		t.Fatal(err)
	}

	if diff := cmp.Diff([]uint16{5}, left); diff != "" {
		t.Errorf("the ports of the remaining flows (-want +got):\n%s", diff)
	}
	if slices.Contains(offered, 5) {
		t.Error("the kernel did not skip an unrelated entry")
	}
}

func TestReleaseOnBusyHost(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	released := netip.MustParseAddr("10.32.0.9")

	unrelated := 0
	var err error
	var before, after int
	h.in(func() {
		err = addFlow(1, [4]string{"10.32.0.1", released.String(), "10.32.0.1", released.String()})
		for port := uint16(1); port <= manyFlows && err == nil; port++ {
			err = addFlow(port, [4]string{"192.0.2.1", "192.0.2.2", "192.0.2.1", "192.0.2.2"})
		}
		if err != nil {
			return
		}

		before = countFlows()
		err = h.h.EndReleasedFlows(Released{
			Has: func(a netip.Addr) bool {
				if a.String() == "192.0.2.1" {
					unrelated++
				}
				return a == released
			},
			Only:   released,
			Reused: func(netip.Addr) bool { return false },
			IPv6:   testRange,
		})
		after = countFlows()
	})
	if err != nil {
		t.Fatal(err)
	}

	if after != before-1 {
		t.Errorf("%d of %d entries remain, want all but one", after, before)
	}
	if kernelFiltersFlows() && unrelated > 0 {
		t.Errorf("examined unrelated entries %d times, want the kernel to skip them", unrelated)
	}
}

// flowMessage encodes an established connection as the kernel dumps it.
func flowMessage(original, final connection) []byte {
	info := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO, nil)
	tcp := info.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO_TCP, nil)
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_STATE, []byte{nl.TCP_CONNTRACK_ESTABLISHED})
	return slices.Concat(make([]byte, nl.SizeofNfgenmsg), info.Serialize(),
		original.tupleAttr(nl.CTA_TUPLE_ORIG).Serialize(), final.reversed().tupleAttr(nl.CTA_TUPLE_REPLY).Serialize())
}

func connectionBetween(client, server string) connection {
	return connection{netip.MustParseAddrPort(client), netip.MustParseAddrPort(server)}
}

func TestParseFlow(t *testing.T) {
	want := flow{
		original:   connectionBetween("10.32.0.1:40000", "198.18.0.1:80"),
		translated: connectionBetween("10.32.0.1:40001", "10.32.0.2:8080"),
		protocol:   unix.IPPROTO_TCP,
		tcpState:   nl.TCP_CONNTRACK_ESTABLISHED,
	}
	message := flowMessage(want.original, want.translated)
	if got, ok := parseFlow(message); !ok || got != want {
		t.Errorf("parseFlow = %+v, %t; want %+v", got, ok, want)
	}

	for size := range message {
		if got, ok := parseFlow(message[:size]); ok {
			t.Fatalf("the first %d bytes parse as %+v", size, got)
		}
	}
}

func FuzzParseFlow(f *testing.F) {
	for _, c := range []connection{
		connectionBetween("10.32.0.1:40000", "10.32.0.2:80"),
		connectionBetween("[fd00::1]:40000", "[fd00::2]:80"),
	} {
		f.Add(flowMessage(c, c))
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		got, ok := parseFlow(message)
		if ok && (!got.original.client.IsValid() || !got.translated.server.IsValid()) {
			t.Errorf("accepted %+v", got)
		}
	})
}
