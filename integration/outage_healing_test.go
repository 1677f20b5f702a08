package integration

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestHealing subjects real hosts to the network and disk faults that the simulations cover: one-way links, packet
// loss, address changes and a restored state file. TestHostFailures covers partitions and restarts of all routers,
// TestAllHostsKilled restarts of all hosts, and TestPausedProcesses suspended processes.
func TestHealing(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	a, b, c := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b"), attachWorkload(t, hs[2], "c")
	waitPeers(t, hs...)

	t.Run("one-way link", func(t *testing.T) {
		if err := lab.CutOneWay(hs[0], hs[1]); err != nil {
			t.Fatal(err)
		}
		// host3 vouches for both hosts.
		steady(t, 20*time.Second, hs...)
		c.eventuallyPings(t, a.addr, 2)
		c.eventuallyPings(t, b.addr, 2)
		do(t, hs[0], "dns-add", a.addr, a.container, "-h", "oneway.weft.local")
		// The name arrives via host3.
		resolves(t, hs[1], 20*time.Second, "oneway.weft.local", a.addr)

		if err := lab.Heal(hs[0], hs[1]); err != nil {
			t.Fatal(err)
		}
		crosses(t, a, b, 60*time.Second)
		crosses(t, b, a, 60*time.Second)
	})

	t.Run("10 percent loss on every link", func(t *testing.T) {
		for i, h := range hs {
			for _, o := range hs[i+1:] {
				if err := lab.Impair(h, o, netlab.Impairment{Seed: 7, Loss: 0.1, Delay: 5 * time.Millisecond}); err != nil {
					t.Fatal(err)
				}
			}
		}
		steady(t, 15*time.Second, hs...)
		for i := range 5 {
			name := fmt.Sprintf("lossy%d.weft.local", i)
			do(t, hs[i%3], "dns-add", "10.32.200.1", "-h", name)
			for _, h := range hs {
				resolves(t, h, 20*time.Second, name, "10.32.200.1")
			}
		}

		for i, h := range hs {
			for _, o := range hs[i+1:] {
				if err := lab.Impair(h, o, netlab.Impairment{}); err != nil {
					t.Fatal(err)
				}
			}
		}
	})

	// move partitions the first two hosts while they move, so neither learns the other's new address.
	move := func(to ...string) {
		t.Helper()
		err := lab.Cut(hs[0], hs[1])
		for i, a := range to {
			err = errors.Join(err, hs[i].Move(netip.MustParseAddr(a)))
		}
		if err := errors.Join(err, lab.Heal(hs[0], hs[1])); err != nil {
			t.Fatal(err)
		}
	}

	t.Run("two addresses change at once", func(t *testing.T) {
		move("192.168.48.111", "192.168.48.112")
		crosses(t, a, b, 40*time.Second)
		crosses(t, b, a, time.Second)
		crosses(t, c, a, 10*time.Second)
		crosses(t, c, b, 10*time.Second)
		eventually(t, 10*time.Second, "host3 knows the new addresses", func() error {
			out, _, err := hs[2].Run(weft, "status", "connections")
			if err == nil && !(strings.Contains(out, "192.168.48.111:6783") && strings.Contains(out, "192.168.48.112:6783")) {
				err = fmt.Errorf("%s", out)
			}
			return err
		})
		waitPeers(t, hs...)
	})

	t.Run("two addresses change at once and only a hostname connects them", func(t *testing.T) {
		do(t, hs[2], "stop")
		do(t, hs[1], "connect", "--replace", "host1")
		eventually(t, 10*time.Second, "the name is a target", func() error {
			if out := do(t, hs[1], "status", "connections"); !strings.Contains(out, "host1") {
				return fmt.Errorf("%s", out)
			}
			return nil
		})

		move("192.168.48.121", "192.168.48.122")
		crosses(t, a, b, 40*time.Second)
		crosses(t, b, a, time.Second)

		// host3 knows only the old addresses.
		do(t, hs[2], "launch", "host1")
		waitPeers(t, hs...)
	})

	t.Run("a stale state file is restored", func(t *testing.T) {
		kill := func() {
			t.Helper()
			if err := syscall.Kill(routerPID(t, hs[2]), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
		kill()
		var old []byte
		eventually(t, 10*time.Second, "the state file is read", func() (err error) {
			old, err = hs[2].ReadFile("/var/lib/weft/state.db")
			return err
		})

		// The old file has no record of these launches.
		for i := range 3 {
			do(t, hs[2], "launch")
			do(t, hs[2], "dns-add", "10.32.200.2", "-h", fmt.Sprintf("later%d.weft.local", i))
			resolves(t, hs[0], 20*time.Second, fmt.Sprintf("later%d.weft.local", i), "10.32.200.2")
			kill()
		}

		if err := hs[2].WriteFile("/var/lib/weft/state.db", old, 0o600); err != nil {
			t.Fatal(err)
		}
		do(t, hs[2], "launch")
		waitPeers(t, hs...)
		c.eventuallyPings(t, a.addr, 2)

		// Peers accept the host's updates again, and drop the records that it has lost.
		do(t, hs[2], "dns-add", "10.32.200.3", "-h", "after.weft.local")
		for _, h := range hs[:2] {
			resolves(t, h, 20*time.Second, "after.weft.local", "10.32.200.3")
			resolves(t, h, 20*time.Second, "c.weft.local", c.addr)
			resolves(t, h, 20*time.Second, "later2.weft.local")
		}
	})
}

// steady checks for the duration d that every host considers all of its peers alive.
func steady(t *testing.T, d time.Duration, hs ...*netlab.Host) {
	t.Helper()
	repeatUntil(time.Now().Add(d), func() {
		for _, h := range hs {
			r, err := reportOf(h)
			if err != nil {
				t.Fatal(err)
			}
			for _, p := range r.Router.Peers {
				if p.State != "alive" {
					t.Fatalf("%s reports %s as %s, want alive", h.Name(), p.Nickname, p.State)
				}
			}
		}
	})
}
