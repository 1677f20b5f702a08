package integration

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// An evicted host reaches nobody, and does not come back with what it knows. A host that was away
// meanwhile does, and gets the new secret. No packet between the others is lost.
func TestEvict(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig", "ping")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "away", "lost", "new", "host3")
	launchMesh(t, hs[:1])
	old := do(t, hs[0], "token") // it names this host alone
	for _, h := range append(hs[1:4:4], hs[5]) {
		join(t, h, old)
	}
	a, b, l := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b"), attachWorkload(t, hs[3], "l")
	crosses(t, a, b, 20*time.Second)
	crosses(t, a, l, 20*time.Second)
	resolves(t, hs[1], 20*time.Second, "l.weft.local", l.addr)
	do(t, hs[2], "stop")

	flow, err := a.Start("ping", "ping", "-i", "0.01", b.addr)
	if err != nil {
		t.Fatal(err)
	}
	out, stderr, err := hs[0].Run(weft, "evict", "lost")
	// Its addresses are taken over by the rules of weft rmpeer: who is away is waited for.
	if err != nil || !strings.Contains(out, " is evicted") || !strings.Contains(stderr, " keeps its addresses for now: ") ||
		!strings.Contains(stderr, "(away) will get the new secret on reconnecting") {
		t.Errorf("weft evict: %v\n%s%s", err, out, stderr)
	}
	for _, w := range []*workload{a, b} {
		eventually(t, 5*time.Second, w.Name()+" does not reach the evicted host", func() error {
			if out, _, err := w.Run("busybox", "ping", "-c", "1", "-W", "1", l.addr); err == nil {
				return fmt.Errorf("%s", out)
			}
			return nil
		})
	}
	resolves(t, hs[1], 5*time.Second, "l.weft.local")

	do(t, hs[3], "stop") // it would take newcomers with the old token for itself
	// With the old token nobody comes in, and the evicted host does not come back.
	if err := hs[4].WriteFile("/run/token", []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, hs[4], []string{"launch", "--token-file", "/run/token"}, "has an old secret", "weft token")
	do(t, hs[3], "launch", hs[0].Addr().String())
	eventually(t, 30*time.Second, "the evicted host is told", func() error {
		if s := do(t, hs[3], "status"); !strings.Contains(s, "was evicted from this mesh") {
			return fmt.Errorf("%s", s)
		}
		return nil
	})
	if out, _, err := l.Run("busybox", "ping", "-c", "2", "-W", "1", a.addr); err == nil {
		t.Errorf("the evicted host is back: %s", out)
	}

	// With the new one, and as a member that was away, one does.
	join(t, hs[4], do(t, hs[1], "token"))
	do(t, hs[2], "launch", "--token-file", "/run/token")
	waitPeers(t, append(hs[:3:3], hs[4:]...)...)
	eventually(t, 10*time.Second, "all have the new secret", func() error {
		if s := do(t, hs[0], "status"); !strings.Contains(s, "Secret: replaced once\n") {
			return fmt.Errorf("%s", s)
		}
		return nil
	})
	eventually(t, 30*time.Second, "the addresses are taken over", func() error {
		if s := do(t, hs[0], "status", "ipam"); strings.Contains(s, "(lost)") {
			return fmt.Errorf("%s", s)
		}
		return nil
	})
	if err := flow.Kill(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	ended(t, "ping", flow)
	allAnswered(t, flow.Log(), 500)
	do(t, hs[3], "reset", "--force")
	join(t, hs[3], do(t, hs[0], "token"))
	waitPeers(t, hs...)
}

// The tunnels of a host outlive its router, and who was evicted meanwhile is still at their other end.
// The operator is told where.
func TestEvictWithoutARouter(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "lost", "off")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	c, l := attachWorkload(t, hs[1], "c"), attachWorkload(t, hs[2], "l")
	crosses(t, c, l, 20*time.Second)
	killRouter(t, hs[1])
	do(t, hs[3], "stop") // its tunnels are down
	killRouter(t, hs[0])
	do(t, hs[0], "launch") // this router has met neither
	_, stderr, err := hs[0].Run(weft, "evict", "--force", "lost")
	if err != nil || strings.Count(stderr, "the router of ") != 1 ||
		!strings.Contains(stderr, "(host2) is down or rejects the new secret: that host may keep exchanging packets with lost; run `weft doctor` there\n") {
		t.Errorf("weft evict: %v\n%s", err, stderr)
	}
	c.eventuallyPings(t, l.addr, 1)
	do(t, hs[1], "launch")
	eventually(t, 20*time.Second, "it does not reach the evicted host", func() error {
		if out, _, err := c.Run("busybox", "ping", "-c", "1", "-W", "1", l.addr); err == nil {
			return errText(out)
		}
		return nil
	})
}

// A host of an earlier release cannot follow a new secret. If it runs, the command says so; if it comes
// back later, the status does, until it is upgraded.
func TestNewSecretNeedsUpgrade(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "new1", "new2", "old")
	install(t, released(t, release010), hs[2])
	launchMesh(t, hs)
	waitPeers(t, hs...)
	for _, args := range [][]string{{"token", "--rotate"}, {"evict", "new2"}} {
		refused(t, hs[0], args, "upgrade first: ", "(old)")
	}
	do(t, hs[2], "stop")
	eventually(t, 10*time.Second, "a new secret without it", func() error {
		_, stderr, err := hs[0].Run(weft, "token", "--rotate")
		if err == nil && !strings.Contains(stderr, "(old) will get the new secret on reconnecting") {
			t.Errorf("who is away is not named: %s", stderr)
		}
		return err
	})
	do(t, hs[2], "launch")
	waitPeers(t, hs...)
	status := func(want string) {
		t.Helper()
		eventually(t, 20*time.Second, want, func() error {
			if s := do(t, hs[0], "status"); !strings.Contains(s, want) || strings.Contains(s, "will receive the new one") {
				return fmt.Errorf("%s", s)
			}
			return nil
		})
	}
	status("(old) runs an older release of weft")
	upgrade(t, hs[2])
	eventually(t, 20*time.Second, "the upgraded host has the secret", func() error {
		if s := do(t, hs[2], "status"); !strings.Contains(s, "Secret: replaced once\n") {
			return fmt.Errorf("%s", s)
		}
		return nil
	})
	status("Secret: replaced once\n")
}

// An invitation admits as many hosts as it was made for, and its launch line goes on working.
func TestInvitation(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs[:1])
	invitation := do(t, hs[0], "token", "--uses", "1")
	// What fails after it was used can be repeated.
	if _, stderr, err := hs[1].Run("ip", "addr", "add", "10.33.0.1/16", "dev", "lo"); err != nil {
		t.Fatalf("%v\n%s", err, stderr)
	}
	refused(t, hs[1], []string{"launch", invitation}, "overlaps")
	do(t, hs[1], "launch", "--allow-overlap", invitation)
	waitPeers(t, hs[:2]...)
	for _, h := range hs[1:] {
		if err := h.WriteFile("/run/token", []byte(invitation), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	refused(t, hs[2], []string{"launch", "--token-file", "/run/token"}, "reached its usage limit")
	do(t, hs[1], "stop")
	do(t, hs[1], "launch", "--allow-overlap", "--token-file", "/run/token") // as its unit does at every boot
	join(t, hs[2], do(t, hs[1], "token"))
	waitPeers(t, hs...)
}
