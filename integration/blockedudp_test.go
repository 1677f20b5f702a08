package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// When a firewall allows TCP but blocks UDP, both hosts report it and fall back to TCP.
func TestBlockedUDPIsReported(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	firewall := func(h *netlab.Host, command string) {
		t.Helper()
		if _, stderr, err := h.Run("sh", "-c", command); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, stderr)
		}
	}

	firewall(hs[1], `nft add table inet closed && nft 'add chain inet closed in { type filter hook input priority 0; }' && nft add rule inet closed in iifname eth0 udp dport 6783 drop`)
	const want = "since UDP does not get through: open UDP port 6783 here and at "
	do(t, hs[0], "launch")
	token := do(t, hs[0], "token")
	_, said, err := hs[1].Run(weft, "launch", token)
	if err != nil || !strings.Contains(said, "host1): ") || !strings.Contains(said, want+hs[0].Addr().String()) {
		t.Errorf("weft launch: %v; want success, and the advice to open the UDP port:\n%s", err, said)
	}
	for i, h := range hs {
		eventually(t, 20*time.Second, h.Name()+" reports the blocked port", func() error {
			for text, args := range map[string][]string{"a slow tunnel by TCP, " + want + hs[1-i].Addr().String(): {"status"}, " tcp ": {"status", "connections"}} {
				if out := do(t, h, args...); !strings.Contains(out, text) {
					return fmt.Errorf("weft %s lacks %q:\n%s", strings.Join(args, " "), text, out)
				}
			}
			return nil
		})
	}

	if _, said, err := hs[1].Run(weft, "connect", "nosuch.invalid"); err != nil || !strings.Contains(said, "weft: warning: nosuch.invalid: cannot resolve the name: ") {
		t.Errorf("connect to a name without an address: %v\n%s", err, said)
	}

	firewall(hs[1], "nft delete table inet closed")
	for _, h := range hs {
		eventually(t, 60*time.Second, h.Name()+" uses UDP", func() error {
			if out := do(t, h, "status") + do(t, h, "status", "connections"); strings.Contains(out, want) || !strings.Contains(out, " direct ") {
				return fmt.Errorf("%s", out)
			}
			return nil
		})
	}
}
