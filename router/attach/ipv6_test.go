package attach

import (
	"crypto/rand"
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"weft/router/payload"
)

type defaultSubnetOnly struct{ addressSpace }

func (defaultSubnetOnly) DefaultSubnet() netip.Prefix { return netip.MustParsePrefix("10.32.0.0/12") }

func TestWhichAddressesAreDualStack(t *testing.T) {
	prefix := netip.MustParsePrefix
	s := &store{txData: storeTx{
		attached: map[string]*attachment{},
		networks: map[string]networkRecord{
			"weft":  {Name: "weft", Subnet: prefix("10.32.0.0/12")},
			"shop":  {Name: "shop", Subnet: prefix("10.40.1.0/24"), IPv6: true},
			"blog":  {Name: "blog", Subnet: prefix("10.40.2.0/24")},
			"empty": {Name: "empty", Subnet: prefix("10.40.3.0/24"), IPv6: true},
		},
	}}
	add := func(key, addr string, e endpoint) {
		if s.txData.attached[key] == nil {
			s.txData.attached[key] = &attachment{Key: key}
		}
		a := s.txData.attached[key]
		a.addAddr(prefix(addr), false)
		if e.Network != "" {
			e.Addr = prefix(addr).Addr()
			a.Networks = append(a.Networks, e)
		}
	}

	add("all", "10.32.0.1/12", endpoint{Network: "weft"})
	add("all", "10.40.1.1/24", endpoint{Network: "shop"})
	add("all", "10.40.2.1/24", endpoint{Network: "blog"})
	add("declines", "10.40.1.2/24", endpoint{Network: "shop", NoIPv6: true})
	add("sysctl", "10.32.0.3/12", endpoint{Network: "weft"})
	s.txData.attached["sysctl"].NoIPv6 = true
	add("small", "10.40.1.3/24", endpoint{Network: "shop"})
	add("small", "10.40.2.3/24", endpoint{Network: "blog", MTU: 1279})
	add("netns:/shop", "10.40.1.4/24", endpoint{})
	add("cni:pod:eth0", "10.40.9.1/24", endpoint{})
	add(ownPrefix+"expose", "10.32.0.2/12", endpoint{})
	add(reservationPrefix+wgClientPrefix+"laptop", "10.40.1.5/24", endpoint{})
	add(reservationPrefix+endpointPrefix+rand.Text(), "10.40.1.6/24", endpoint{})

	const shop = "{10.40.1.0/24 false} {10.40.1.2/24 true} {10.40.1.3/24 true} {10.40.1.5/24 true} {10.40.3.0/24 false}"
	for _, test := range []struct {
		flag             bool
		addrs, announced string
	}{
		{false, "[fd00::a28:101/120 fd00::a28:104/120]", "[" + shop + "]"},
		{true, "[fd00::a20:1/108 fd00::a28:101/120 fd00::a28:104/120 fd00::a28:901/120]",
			"[{10.32.0.0/12 false} {10.32.0.2/12 true} {10.32.0.3/12 true} " + shop + " {10.40.9.0/24 false}]"},
	} {
		m := &Manager{
			store: s,
			opts: Options{
				Space: defaultSubnetOnly{},
				IPv6: IPv6Options{
					Prefix:  prefix("fd00::/96"),
					Default: test.flag,
					IsOwn:   func(name string, _ netip.Prefix) bool { return name == "weft" },
				},
			},
		}

		var addrs []netip.Prefix
		for _, l := range m.Workloads(nil) {
			addrs = append(addrs, l.IPv6...)
		}
		slices.SortFunc(addrs, netip.Prefix.Compare)
		if fmt.Sprint(addrs) != test.addrs {
			t.Errorf("--ipv6=%t: the addresses are %v, want %s", test.flag, addrs, test.addrs)
		}

		announced := m.DualStack()
		slices.SortFunc(announced, payload.DualStack.Compare)
		if fmt.Sprint(announced) != test.announced {
			t.Errorf("--ipv6=%t: announced %v, want %s", test.flag, announced, test.announced)
		}
	}
}
