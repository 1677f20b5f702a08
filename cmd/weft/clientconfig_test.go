package main

import (
	"net/netip"
	"regexp"
	"testing"

	"weft/api/routerclient"
)

func TestOnlyFullTunnelsHaveAnIPv6Address(t *testing.T) {
	parse := func(texts []string) (out []netip.Prefix) {
		for _, text := range texts {
			out = append(out, netip.MustParsePrefix(text))
		}
		return out
	}

	for _, c := range []struct {
		name                  string
		addresses, allowedIPs []string
		want                  string
	}{
		{"split tunnel", []string{"10.32.9.1/24"}, []string{"10.32.9.0/24"}, "10.32.9.1/24"},
		{"full tunnel", []string{"10.32.9.1/24"}, []string{"0.0.0.0/0", "::/0"}, "10.32.9.1/24, 2002:a20:901::1/128"},
		{"full tunnel on two networks", []string{"10.32.9.2/24", "10.33.0.1/24"}, []string{"0.0.0.0/0", "::/0"},
			"10.32.9.2/24, 10.33.0.1/24, 2002:a20:902::1/128"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var config routerclient.ClientConfig
			config.Addresses, config.AllowedIPs = parse(c.addresses), parse(c.allowedIPs)
			config.PlaceholderIPv6 = config.DerivePlaceholder() // as the router does

			got := regexp.MustCompile(`(?m)^Address = .*`).FindString(wgQuickConfig(config, ""))
			if want := "Address = " + c.want; got != want {
				t.Errorf("the file has %q, want %q", got, want)
			}
		})
	}
}
