package diagnostics

import (
	"net/netip"
	"strings"
	"testing"
)

func TestServiceRangeOverlap(t *testing.T) {
	meshRange := netip.MustParsePrefix("10.32.0.0/12")
	kubeadm, k3s := netip.MustParseAddr("10.96.0.1"), netip.MustParseAddr("10.43.0.1")

	if got := serviceRangeOverlap(meshRange, []netip.Addr{kubeadm}); got != nil {
		t.Errorf("a Service outside the range: got %v", got)
	}
	got := serviceRangeOverlap(meshRange, []netip.Addr{kubeadm, k3s})
	if len(got) != 1 || got[0].OK || !strings.Contains(got[0].Text, "contains 10.43.0.1") {
		t.Errorf("a Service inside the range: got %v", got)
	}
}
