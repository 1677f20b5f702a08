package router

import (
	"net/netip"
	"strings"
	"testing"

	"weft/router/membership"
)

func TestOptionsReportAllErrors(t *testing.T) {
	_, err := Options{Nickname: "h", Port: 70000, MTU: 100, Range: netip.MustParsePrefix("10.32.1.1/12"), RangeSet: true, Host: "nonsense"}.withDefaults()
	for _, want := range []string{"--port", "--mtu", "--ipalloc-range", "10.32.0.0/12", "--host"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is missing in %v", want, err)
		}
	}
}

// Forwarding rules for the reverse zones of a mesh that is about to be created are rejected. Other rules are accepted.
func TestForwardingRulesForMeshRangeAreRejected(t *testing.T) {
	launch := func(o Options) error {
		o.StateDir, o.Nickname = t.TempDir(), "host"
		o, err := o.withDefaults()
		if err != nil {
			return err
		}
		_, err = membership.Resolve(o.membershipOptions(), noStore{}, false)
		return err
	}

	for domain, want := range map[string]string{
		"32.10.in-addr.arpa":   "10.32.0.0/12",
		"1.47.10.in-addr.arpa": "10.32.0.0/12",
		"10.in-addr.arpa":      "",
		"48.10.in-addr.arpa":   "",
		"132.10.in-addr.arpa":  "",
		"corp.example":         "",
	} {
		o := Options{DNSForward: map[string][]netip.AddrPort{domain: {netip.MustParseAddrPort("10.1.1.1:53")}}}
		if err := launch(o); (err != nil) != (want != "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s, with the default range: %v", domain, err)
		}

		o.Range, o.RangeSet = pfx("10.96.0.0/12"), true
		if err := launch(o); err != nil {
			t.Errorf("%s, with another range: %v", domain, err)
		}
	}
}
