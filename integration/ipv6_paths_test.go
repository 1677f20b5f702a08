package integration

import (
	"net/netip"
	"regexp"
	"testing"
	"time"

	"weft/internal/netlab"
)

// launchDualStack launches a mesh with --ipv6, and returns its /96.
func launchDualStack(t *testing.T, hs []*netlab.Host) netip.Prefix {
	t.Helper()
	allowIPv6Forwarding(t, hs...)
	do(t, hs[0], "launch", "--ipv6")
	token := do(t, hs[0], "token")
	for _, h := range hs[1:] {
		join(t, h, token, "--ipv6", hs[0].Addr().String())
	}
	waitPeers(t, hs...)
	return ipv6Range(t, hs[0])
}

// overIPv6 returns the workload as it is addressed over IPv6.
func (w *workload) overIPv6(prefix netip.Prefix) *workload {
	twin := *w
	twin.addr = ipv6Of(prefix, netip.MustParseAddr(w.addr)).String()
	return &twin
}

// IPv6 follows the path MTU, directly and through a relay, and DNS withholds it while the MTU is too low.
//
//weft:stage kernel-features
func TestIPv6Paths(t *testing.T) {
	netlab.Require(t, "root", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "ada", "bob", "hub")
	impair := func(mtu int) {
		t.Helper()
		if err := lab.Impair(hs[0], hs[1], netlab.Impairment{MTU: mtu}); err != nil {
			t.Fatal(err)
		}
	}

	impair(1300)
	prefix := launchDualStack(t, hs)
	a4, b4, c4 := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b"), attachWorkload(t, hs[2], "c")
	a, b, c := a4.overIPv6(prefix), b4.overIPv6(prefix), c4.overIPv6(prefix)
	finds := func(name, want string) {
		t.Helper()
		name += ".weft.local"
		answers(t, a, "^"+regexp.QuoteMeta(want)+"$", "dig", "+short", "@169.254.53.1", name, "A", name, "AAAA")
	}
	finds("c", c4.addr+"\n"+c.addr)
	// DNS withholds the IPv6 address of b, although no workload has used the path.
	finds("b", b4.addr)
	a.sends(t, c, 20<<20)

	impair(1400)
	// A busy path is probed for a higher MTU.
	for _, pair := range [][2]*workload{{a4, b4}, {b4, a4}} {
		eventually(t, time.Minute, "the path MTU rises", func() error {
			pair[0].sends(t, pair[1], 100<<10)
			_, _, err := script(pair[0].host, weft+" status connections | grep -q ' mtu=1328'")
			return err
		})
	}
	finds("b", b4.addr+"\n"+b.addr)
	a.sends(t, b, 20<<20)
	a.asks(t, b, 1360)

	if err := lab.Cut(hs[0], hs[1]); err != nil {
		t.Fatal(err)
	}
	isReached(t, hs[0], "bob", "relay")
	b.sends(t, a, 5<<20)
	b.asks(t, a, 3000)
	finds("b", b4.addr+"\n"+b.addr)

	do(t, hs[1], "attach", "--allow", "c", b.container)
	b.servesPorts(t, 7000)
	settles(t, "access rules", allowed(c, "["+b.addr+"]:7000"), denied(a, "["+b.addr+"]:7000"))
	answers(t, hs[1], `a \(`+a.addr+`\) +b \(`+b.addr+`\) +7000/tcp`, weft, "denied")
}
