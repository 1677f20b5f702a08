package mesh

import (
	"net"
	"net/netip"
	"strings"
	"testing"
)

// A valid target can be dialled, and parses to itself. An IPv6 zone, which can be any text, is kept as typed.
func FuzzParseTarget(f *testing.F) {
	for _, s := range []string{
		"host1", "host1:7000", "192.0.2.1", "[2001:db8::1]:6783", "2001:db8::1", "[::1", "::%]6", "fe80::1%eth0",
		"fe80::1%br+lan", "h:0", "a b:1", "",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		got, err := parseTarget(s, DefaultPort)
		if err != nil {
			return
		}

		if parsed, err := netip.ParseAddrPort(got); err == nil {
			if zone := parsed.Addr().Zone(); strings.ContainsFunc(zone, notInHost) {
				if !strings.Contains(s, "%"+zone) {
					t.Errorf("parseTarget(%q) = %q, which has another zone", s, got)
				}
				return
			}
		}

		if _, _, err := net.SplitHostPort(got); err != nil {
			t.Errorf("parseTarget(%q) = %q, which is not a host and port: %v", s, got, err)
		}
		if again, err := parseTarget(got, DefaultPort); err != nil || again != got {
			t.Errorf("%q became %q, and that %q (%v)", s, got, again, err)
		}
	})
}
