package host

import (
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Each packet that the firewall drops is counted once, even after an Apply that changes nothing.
func TestDroppedPacketsAreCountedOnce(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	dropped := func() (n uint64) {
		t.Helper()
		h.in(func() {
			counts, err := h.h.Dropped()
			if err != nil {
				t.Error(err)
			}
			if _, ok := counts["the host is not a router"]; !ok {
				t.Errorf("a host without routes lacks a series of release 0.6.0: %v", counts)
			}
			n = counts["no other service of the host"]
		})
		return n
	}

	if n := dropped(); n != 0 {
		t.Errorf("%d packets were dropped before there were any", n)
	}

	for range 3 {
		_ = a.ask("", BridgeAddr.String()+":9", moment) // one datagram
	}
	h.h.InvalidateCache()
	h.apply()
	if n := dropped(); n != 3 {
		t.Errorf("of 3 packets to another service of the host %d were dropped", n)
	}
}

// The comments on drop rules are labels of a metric, so the manual must explain each of them.
func TestDropReasonsAreDocumented(t *testing.T) {
	manual, err := os.ReadFile("../docs/metrics.md")
	if err != nil {
		t.Fatal(err)
	}

	c := planConfig()
	c.CatalogPort = 8500
	c.Clients = Clients{Addrs: parsePrefixes("10.32.0.9/12"), DNS: netip.MustParseAddr("10.32.0.10")}
	c.Clients.Expires = map[netip.Addr]time.Time{netip.MustParseAddr("10.32.0.9"): time.Now()}
	route := []Route{{Prefix: netip.MustParsePrefix("192.168.1.0/24"), Sources: parsePrefixes("10.32.0.0/12")}}
	c.Routes, c.exits = Routes{Accepted: route, Exported: route}, exits{names: []string{"lan"}, opened: []string{"lan"}}

	for _, node := range []bool{false, true} {
		c.Node = Node{Enabled: node, Addr: netip.MustParsePrefix("10.32.1.1/12")}
		for _, table := range c.tables(nil) {
			if table.Family != nftables.TableFamilyINet {
				continue
			}
			for _, chain := range table.Chains {
				for _, r := range chain.Rules {
					counts := slices.ContainsFunc(r.Exprs, func(e expr.Any) bool { _, ok := e.(*expr.Counter); return ok })
					if counts && !strings.Contains(string(manual), "`"+r.Comment+"`") {
						t.Errorf("docs/metrics.md lacks the reason %q", r.Comment)
					}
				}
			}
		}
	}
}
