package integration

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestHostFailures adds, stops, starts, kills and partitions the hosts of a mesh. Addresses and names must not
// change.
//
//weft:stage core kernel-hosts
func TestHostFailures(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 2)

	hs = append(hs, newHosts(t, lab, netlab.HostOptions{}, "host3")...)
	// The joining host is given only one peer, and discovers the other.
	join(t, hs[2], do(t, hs[1], "token"), hs[1].Addr().String())
	waitPeers(t, hs...)
	c := attachWorkload(t, hs[2], "c")
	all := []*workload{a, b, c}
	check := func(t *testing.T) {
		t.Helper()
		allReach(t, all...)
	}
	check(t)

	t.Run("stop and start", func(t *testing.T) {
		do(t, hs[1], "stop")
		for _, h := range []*netlab.Host{hs[0], hs[2]} {
			resolves(t, h, 5*time.Second, "b.weft.local")
		}

		// The tunnel is removed, but the bridge and the container's interface remain.
		if out, _, err := hs[1].Run("ip", "link", "show", "weftwg"); err == nil {
			t.Errorf("the tunnel is still there after stop: %s", out)
		}
		if _, stderr, err := hs[1].Run("ip", "link", "show", "weft"); err != nil {
			t.Errorf("stop removed the bridge: %s", stderr)
		}
		if out, _, err := b.Run("ip", "addr", "show", "ethwe"); err != nil || !strings.Contains(out, b.addr) {
			t.Errorf("stop removed the container's address: %s", out)
		}

		// Fail closed: mesh traffic is rejected rather than sent unencrypted.
		if out, _, err := b.Run("busybox", "ping", "-c", "1", "-W", "1", a.addr); err == nil {
			t.Errorf("a stopped host still reaches the mesh:\n%s", out)
		}

		do(t, hs[1], "launch")
		// As soon as a name resolves again, the first packet arrives.
		check(t)
	})

	t.Run("the container restarts", func(t *testing.T) {
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}
		resolves(t, hs[0], 5*time.Second, "b.weft.local")

		w, err := hs[1].Workload("b")
		if err != nil {
			t.Fatal(err)
		}
		if err := w.SetResolvConf("nameserver 169.254.53.1\nsearch weft.local\n"); err != nil {
			t.Fatal(err)
		}
		// The workload has the same path, but a new namespace.
		b.Workload = w
		resolves(t, hs[0], 10*time.Second, "b.weft.local", b.addr)
		check(t)
	})

	t.Run("a router is killed and stays down", func(t *testing.T) {
		if err := syscall.Kill(routerPID(t, hs[0]), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		b.losesNoPing(t, a.addr, 3)
		c.losesNoPing(t, a.addr, 3)
		do(t, hs[0], "launch")
		check(t)
	})

	t.Run("a host is killed and comes back", func(t *testing.T) {
		if err := hs[2].Kill(); err != nil {
			t.Fatal(err)
		}
		for _, h := range hs[:2] {
			// On an idle machine, this normally takes at most 16 s.
			took := resolves(t, h, 30*time.Second, "c.weft.local")
			t.Logf("%s hides the names of the killed host after %v", h.Name(), took.Round(time.Millisecond))
		}
		do(t, hs[2], "launch")
		check(t)
	})

	t.Run("all routers are killed at once", func(t *testing.T) {
		for _, h := range hs {
			if err := syscall.Kill(routerPID(t, h), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
		for _, h := range hs {
			do(t, h, "launch")
		}
		check(t)
	})

	t.Run("the device process is killed", func(t *testing.T) {
		pid := devicePID(t, hs[0])
		if pid == 0 {
			t.Skip("kernel WireGuard has no device process")
		}
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		eventually(t, 30*time.Second, "the tunnels are re-established", func() error {
			for _, x := range []*workload{b, c} {
				if _, _, err := a.Run("busybox", "ping", "-c", "1", "-W", "1", x.addr); err != nil {
					return err
				}
			}
			return nil
		})
		check(t)
	})

	t.Run("a partition heals", func(t *testing.T) {
		for _, h := range hs[:2] {
			if err := lab.Cut(h, hs[2]); err != nil {
				t.Fatal(err)
			}
		}
		resolves(t, hs[0], 40*time.Second, "c.weft.local")
		resolves(t, hs[2], 40*time.Second, "a.weft.local")

		// Both sides of the partition keep working.
		d := attachWorkload(t, hs[2], "d")
		for _, h := range hs[:2] {
			if err := lab.Heal(h, hs[2]); err != nil {
				t.Fatal(err)
			}
		}
		resolves(t, hs[0], 30*time.Second, "d.weft.local", d.addr)
		all = append(all, d)
		check(t)
	})

	seen := map[string]string{}
	for _, w := range all {
		if other, twice := seen[w.addr]; twice {
			t.Errorf("%s and %s both have %s", w.Name(), other, w.addr)
		}
		seen[w.addr] = w.Name()
	}
}

// allReach waits until the workloads resolve and ping each other.
func allReach(t *testing.T, all ...*workload) {
	t.Helper()
	for _, from := range all {
		for _, to := range all {
			if from != to {
				resolves(t, from.host, 20*time.Second, to.Name()+".weft.local", to.addr)
				from.eventuallyPings(t, to.Name()+".weft.local", 1)
			}
		}
	}
}

// TestContainersAreUnreachableFromOutside checks that a container is unreachable from its host, from the LAN and from
// other subnets.
func TestContainersAreUnreachableFromOutside(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "stranger")
	launchMesh(t, hs[:2])
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 1)

	// The host routes for its LAN, which shows that packets are not dropped merely because forwarding is disabled.
	const beyond = "198.51.100.1"
	for h, script := range map[*netlab.Host]string{
		hs[0]: "echo 1 >/proc/sys/net/ipv4/ip_forward; ip route add " + beyond + " via " + hs[1].Addr().String(),
		hs[1]: "ip addr add " + beyond + "/32 dev lo",
		hs[2]: "ip route add " + beyond + " via " + hs[0].Addr().String(),
	} {
		if _, stderr, err := h.Run("sh", "-ec", script); err != nil {
			t.Fatal(stderr)
		}
	}
	if out, _, err := hs[2].Run("busybox", "ping", "-c", "1", "-W", stretchedSeconds(8), beyond); err != nil {
		t.Fatalf("the host does not forward for its LAN: %v\n%s", err, out)
	}

	// The host outside the mesh routes the mesh's range via a member.
	if _, stderr, err := hs[2].Run("ip", "route", "add", "10.32.0.0/12", "via", hs[0].Addr().String()); err != nil {
		t.Fatal(stderr)
	}
	closed := func(who string, run func(...string) (string, string, error), to string) {
		t.Helper()
		if out, _, err := run("busybox", "ping", "-c", "2", "-W", "1", to); err == nil {
			t.Errorf("%s reaches %s, want no reply:\n%s", who, to, out)
		}
	}
	// The container has a return route to the LAN.
	if _, stderr, err := a.Run("ip", "route", "add", "default", "via", "169.254.53.1", "dev", "ethwe"); err != nil {
		t.Fatal(stderr)
	}

	closed("the LAN", hs[2].Run, a.addr)
	closed("the host itself", hs[0].Run, a.addr)
	closed("the host itself", hs[0].Run, b.addr)

	// Subnets are isolated from each other, and a container can be in several.
	blue, err := hs[0].Workload("blue")
	if err != nil {
		t.Fatal(err)
	}
	green, err := hs[1].Workload("green")
	if err != nil {
		t.Fatal(err)
	}
	blueAddr := do(t, hs[0], "attach", "net:10.40.1.0/24", "netns:"+blue.NetNSPath())
	greenAddr := do(t, hs[1], "attach", "net:10.40.1.0/24", "netns:"+green.NetNSPath())
	if !strings.HasPrefix(blueAddr, "10.40.1.") || !strings.HasPrefix(greenAddr, "10.40.1.") {
		t.Fatalf("addresses %s and %s are not in the subnet", blueAddr, greenAddr)
	}
	eventually(t, 10*time.Second, "blue reaches green in their subnet", func() error {
		_, _, err := blue.Run("busybox", "ping", "-c", "1", "-W", "1", greenAddr)
		return err
	})
	closed("another subnet", b.Run, blueAddr)
	closed("another subnet", blue.Run, b.addr)

	do(t, hs[0], "attach", "net:default", "netns:"+blue.NetNSPath())
	blue2 := &workload{Workload: blue, host: hs[0]}
	blue2.eventuallyPings(t, b.addr, 2)
	blue2.eventuallyPings(t, greenAddr, 2)

	if out := do(t, hs[0], "detach", "netns:"+blue.NetNSPath()); out == "" {
		t.Error("detach printed nothing")
	}
	closed("a detached container", blue.Run, b.addr)
	blue2.losesNoPing(t, greenAddr, 2)
}
