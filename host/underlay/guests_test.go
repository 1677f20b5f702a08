package underlay

import (
	"testing"

	"github.com/vishvananda/netlink"
)

// A bridge is host-local unless it is an uplink, or one of its ports may connect to another machine.
func TestHostLocalBridges(t *testing.T) {
	bridge := &netlink.Bridge{Index: 2, Name: "br-lan"}
	port := netlink.LinkAttrs{Index: 3, Name: "port", MasterIndex: 2}
	for _, c := range []struct {
		what    string
		ports   []netlink.Link
		uplinks []int
		want    bool
	}{
		{"no port", nil, nil, true},
		{"a container", []netlink.Link{&netlink.Veth{LinkAttrs: port}}, nil, true},
		{"a virtual machine", []netlink.Link{&netlink.Tuntap{LinkAttrs: port}}, nil, true},
		{"a network card", []netlink.Link{&netlink.Device{LinkAttrs: port}}, nil, false},
		{"a container and a network card", []netlink.Link{&netlink.Device{LinkAttrs: port}, &netlink.Veth{LinkAttrs: port}}, nil, false},
		{"a VLAN", []netlink.Link{&netlink.Vlan{LinkAttrs: port}}, nil, false},
		{"a bond", []netlink.Link{&netlink.Bond{LinkAttrs: port}}, nil, false},
		{"a tunnel", []netlink.Link{&netlink.Vxlan{LinkAttrs: port}}, nil, false},
		{"the default route", nil, []int{2}, false},
	} {
		if got := HostLocal(append(c.ports, bridge), c.uplinks)[2]; got != c.want {
			t.Errorf("%s: host-local = %v, want %v", c.what, got, c.want)
		}
	}
}
