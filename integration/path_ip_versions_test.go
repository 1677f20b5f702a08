package integration

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// An IPv6-only host and an IPv4-only host reach each other through a dual-stack relay.
func TestIPVersions(t *testing.T) {
	netlab.Require(t, "root")
	lab := newLab(t)
	both := newHosts(t, lab, netlab.HostOptions{Addr6: netip.MustParsePrefix("fd00:99::1/64")}, "both")[0]
	six := newHosts(t, lab, netlab.HostOptions{Addr6: netip.MustParsePrefix("fd00:99::2/64")}, "six")[0]
	four := newHosts(t, lab, netlab.HostOptions{}, "four")[0]
	sh(t, six, "ip -4 addr flush dev eth0")

	do(t, both, "launch")
	token := do(t, both, "token")
	join(t, six, token, "fd00:99::1")
	join(t, four, token, both.Addr().String())

	a, b := attachWorkload(t, six, "a"), attachWorkload(t, four, "b")
	took := crosses(t, a, b, 30*time.Second)
	t.Logf("they reach each other after %v", took)
	for h, want := range map[*netlab.Host]string{six: " direct [fd00:99::1]:6783", four: " direct " + both.Addr().String() + ":6783"} {
		if out := do(t, h, "ping", "-c", "1", "both"); !strings.Contains(out, want) {
			t.Errorf("%s: want%s in\n%s", h.Name(), want, out)
		}
	}
	// The device's endpoints are read every second.
	eventually(t, 10*time.Second, "six reaches four through a relay", func() error {
		if out := do(t, six, "ping", "-c", "1", "four"); !strings.Contains(out, " via both") {
			return errors.New(out)
		}
		return nil
	})
}
