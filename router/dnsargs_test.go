package router

import (
	"net/netip"
	"strings"
	"testing"

	"weft/host"
)

func TestDNSArgs(t *testing.T) {
	if got := dnsArgs(host.BridgeAddr, "weft.local", []string{"corp.example", "weft.local", "example.org."}); got != "--dns=169.254.53.1 --dns-search=weft.local --dns-search=corp.example --dns-search=example.org\n" {
		t.Errorf("dnsArgs = %q, want each search domain once, with weft.local first", got)
	}
	if got := dnsArgs(netip.Addr{}, "weft.local", []string{"corp.example"}); got != "" {
		t.Errorf("without a name server: %q", got)
	}

	dir := t.TempDir()
	if got := DNSArgsOffline(dir); !strings.HasPrefix(got, "--dns=169.254.53.1 --dns-search=weft.local") {
		t.Errorf("before a first launch: %q", got)
	}

	r := newRouter(t, func(r *Router) { r.opts.NoDNS, r.opts.RunDir = true, dir })
	if err := r.writeDNSArgs(); err != nil {
		t.Fatal(err)
	}
	if got := DNSArgsOffline(dir); got != "" {
		t.Errorf("stopped, after a launch without DNS: %q", got)
	}
}
