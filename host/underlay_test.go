package host

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"weft/host/underlay"
)

func TestEndpointsAndMTU(t *testing.T) {
	h := newTestHost(t)
	check := func(want string, mtu int, to ...string) {
		t.Helper()
		var addrs []netip.Addr
		for _, a := range to {
			addrs = append(addrs, netip.MustParseAddr(a))
		}
		h.in(func() {
			got, err := underlay.Endpoints()
			if err != nil || fmt.Sprint(got) != want {
				t.Errorf("Endpoints: %v, %v; want %s", got, err, want)
			}
			if got, err := h.h.UnderlayMTUs([][]netip.Addr{addrs}); err != nil || !slices.Equal(got, []int{mtu}) {
				t.Errorf("UnderlayMTUs %v: %d, %v; want %d", to, got, err, mtu)
			}
		})
	}

	check("[]", 1500)

	for i, link := range []string{"eth0", "eth1", "docker0", "br-0123456789ab", "virbr0", "veth9"} {
		h.sh(fmt.Sprintf("ip link add %s type bridge; ip link set %s mtu %d up; ip addr add 192.0.%d.1/24 dev %s; ip addr add fd0%d::1/64 nodad dev %s", link, link, 1400-i, i, link, i, link))
	}
	h.apply()
	h.container("a", "10.32.0.1/12")
	check("[192.0.0.1 192.0.1.1 fd00::1 fd01::1]", 1500)

	h.sh("ip route add default via 192.0.1.2")
	check("[192.0.1.1 fd01::1 192.0.0.1 fd00::1]", 1399)
	check("[192.0.1.1 fd01::1 192.0.0.1 fd00::1]", 1400, "192.0.0.9")
	check("[192.0.1.1 fd01::1 192.0.0.1 fd00::1]", 1399, "192.0.0.9", "8.8.8.8")
	check("[192.0.1.1 fd01::1 192.0.0.1 fd00::1]", 1400, "fd00::9")

	h.sh("ip route add 203.0.113.0/24 via 192.0.0.9 mtu 1300")
	check("[192.0.1.1 fd01::1 192.0.0.1 fd00::1]", 1300, "203.0.113.1")
	h.in(func() {
		several := [][]netip.Addr{{netip.MustParseAddr("192.0.0.9")}, {netip.MustParseAddr("203.0.113.1")}, nil}
		if got, err := h.h.UnderlayMTUs(several); err != nil || !slices.Equal(got, []int{1400, 1300, 1399}) {
			t.Errorf("UnderlayMTUs(%v) = %d, %v; want [1400 1300 1399]", several, got, err)
		}
	})

	h.run("ip", "link", "set", "eth1", "down")
	check("[192.0.0.1 fd00::1]", 1400, "192.0.0.9")
}

// Whether an interface's address is useful to other hosts depends on what the interface connects to, not on its name.
func TestEndpointsOfBridges(t *testing.T) {
	h := newTestHost(t)
	h.sh(`cable() { ip link add $2 type veth peer $3; ip link set $2 master $1; ip link set $2 up; }
bridge() { ip link add $1 type bridge; ip link set $1 up; ip addr add $2/24 dev $1; }
bridge br-lan 192.0.2.1; cable br-lan eth0 wall0
bridge br-ex 192.0.3.1; ip link add vx5 type vxlan id 5 dstport 4789 dev lo; ip link set vx5 master br-ex
bridge br-out 192.0.4.1; ip route add default via 192.0.4.9
bridge virbr0 192.0.5.1; ip tuntap add vnet0 mode tap; ip link set vnet0 master virbr0
bridge lxdbr0 192.0.6.1; cable lxdbr0 vethaa guest0
bridge cni0 192.0.7.1; bridge mynet 192.0.8.1; bridge br-0123456789ab 192.0.9.1
bridge docker0 192.0.10.1; cable docker0 vethbb guest1`)
	h.in(func() {
		got, err := underlay.Endpoints()
		slices.SortFunc(got, netip.Addr.Compare)
		if want := "[192.0.2.1 192.0.3.1 192.0.4.1]"; err != nil || fmt.Sprint(got) != want {
			t.Errorf("Endpoints: %v, %v; want %s", got, err, want)
		}
	})
}
