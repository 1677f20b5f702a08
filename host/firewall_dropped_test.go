package host

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables/expr"
)

// Each packet that the firewall drops is counted once, even after a Set that changes nothing.
func TestDroppedPacketsAreCountedOnce(t *testing.T) {
	h := newTestHost(t)
	h.set()
	a := h.container("a", "10.32.0.1/12")
	dropped := func() (n uint64) {
		t.Helper()
		h.in(func() {
			counts, err := h.h.Dropped()
			if err != nil {
				t.Error(err)
			}
			n = counts["no other service of the host"]
		})
		return n
	}
	if n := dropped(); n != 0 {
		t.Errorf("%d packets were dropped before there were any", n)
	}
	for range 3 {
		_ = a.ask("", Gateway.String()+":9", moment) // one datagram
	}
	h.h.Recheck()
	h.set()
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
	for _, chain := range c.inetTable(nil).Chains {
		for _, r := range chain.Rules {
			counts := slices.ContainsFunc(r.Exprs, func(e expr.Any) bool { _, ok := e.(*expr.Counter); return ok })
			if counts && !strings.Contains(string(manual), "`"+r.Comment+"`") {
				t.Errorf("docs/metrics.md lacks the reason %q", r.Comment)
			}
		}
	}
}
