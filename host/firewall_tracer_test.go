package host

import (
	"errors"
	"strings"
	"testing"
)

// The library cannot decode `ct original`. Such a rule must neither fail Apply nor hide the rest of its chain.
func TestUndecodableRules(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	const match = "meta l4proto tcp ct original proto-dst 8080 "
	for _, hook := range []string{"prerouting", "input", "forward", "output"} {
		h.sh(nftChain(hook, "accept", `iifname "eth0" `+match+"drop"))
		h.apply()
		h.sh("nft delete table inet my")
	}

	h.sh(nftChain("input", "accept", match+"accept"))
	h.apply()
	if !strings.Contains(h.h.statefulChain, "site") {
		t.Errorf("the stateful chain is %q, want site", h.h.statefulChain)
	}
	h.sh("nft delete table inet my")

	h.sh("iptables -P FORWARD DROP; nft add rule ip filter FORWARD " + match + "drop")
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	h.container("b", "10.32.0.2/12").echo(9)
	a.reaches("10.32.0.2:9")

	h.sh(nftChain("forward", "accept", `iifname "eth0" `+match+"accept", "ip saddr 10.0.0.0/8 drop"))
	if err := h.tryApply(); !errors.Is(err, ErrBlocked) {
		t.Errorf("got %v, want the drop after the undecodable rule", err)
	}
}

func TestStatefulChainAdmitsTrackedTraffic(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.c.Node.Enabled = true // all mesh traffic is then tracked
	h.sh(nftChain("forward", "drop", "ct state established,related accept", `iifname "weft*" ct state new accept`))
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	h.container("b", "10.32.0.2/12").echo(9)
	a.reaches("10.32.0.2:9")
}

func TestApplyLeavesTracingToTheTracer(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.sh(nftChain("forward", "drop"))
	h.in(func() {
		tracer := h.h.Tracer()
		if err := errors.Join(h.h.Apply(h.c), tracer.Blocked()); err != nil || len(tracer.wake) != 1 {
			t.Errorf("Apply = %v with %d requests for a trace, want nil and one", err, len(tracer.wake))
		}
		if err := tracer.Trace(); !errors.Is(err, ErrBlocked) || !errors.Is(tracer.Blocked(), ErrBlocked) {
			t.Errorf("Trace = %v, then Blocked = %v", err, tracer.Blocked())
		}
	})
}
