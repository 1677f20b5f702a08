package names

import (
	"net/netip"
	"strings"
	"testing"

	"weft/dns"
	"weft/mesh"
	"weft/router/payload"
)

// Under each of its spellings, a name whose host is down is not reported as unknown.
func TestLookupExplainsHiddenName(t *testing.T) {
	a := newAnnouncer(t)
	a.opts.Hidden = func(mesh.Host) bool { return true }
	a.run(true, payload.NameKey{Name: "web.weft.local.", Addr: netip.MustParseAddr("10.32.0.2"), Container: "c1"})
	a.Announce()

	// The server's table stays empty, as it is for a hidden host.
	a.opts.DNS = &dns.Options{Upstream: []netip.AddrPort{}}
	var err error
	if a.dns, err = dns.New(*a.opts.DNS); err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]string{
		"web":                "has stopped or is unreachable",
		"web.weft.local":     "has stopped or is unreachable",
		"Web.weft.internal.": "has stopped or is unreachable",
		"db.weft.internal":   "no container is named",
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := a.Lookup(name); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got the error %v, want %q", err, want)
			}
		})
	}
}
