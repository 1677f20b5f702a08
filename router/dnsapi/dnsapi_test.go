package dnsapi

import (
	"net/netip"
	"testing"

	"weft/dns"
	"weft/dns/directory"
)

func TestExternalTargetWarnings(t *testing.T) {
	addr := netip.MustParseAddr("10.32.0.9")
	shop := directory.Network{Name: "shop", Subnet: netip.MustParsePrefix("10.33.0.0/24")}
	names := directory.Directory{
		Table:    dns.NewTable("weft.local", nil, []dns.Record{{Name: "api.dev.weft.local.", Addr: addr, Host: "host1"}, {Name: "*.weft.local.", Addr: addr, Host: "host1"}}),
		Networks: directory.NewNetworks(netip.MustParsePrefix("10.32.0.0/12"), []directory.Network{shop}),
	}

	for target, warns := range map[string]bool{
		"web.shop":           true,
		"web.weft":           true,
		"api.dev":            true,
		"web":                false,
		"web.shop.":          false,
		"api.dev.weft.local": false,
		"www.example.com":    false,
	} {
		if got := externalTargetWarnings(target, "weft.local", names); (len(got) > 0) != warns {
			t.Errorf("%s: got %q, want a warning: %t", target, got, warns)
		}
	}
}
