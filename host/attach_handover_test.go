package host

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"weft/host/netns"
)

func (h *testHost) offer(p InterfaceConfig) (name string) {
	h.t.Helper()
	var err error
	h.in(func() { name, err = h.h.CreateVeth(p, p.Addrs[0]) })
	if err != nil {
		h.t.Fatal(err)
	}
	return name
}

// Docker moves an offered interface, names it, and adds the address with a connected route.
func TestCreateVeth(t *testing.T) {
	for _, given := range []string{"ethwe", "ethwe0"} {
		t.Run(given, func(t *testing.T) {
			h := newTestHost(t)
			h.apply()
			h.container("b", "10.32.0.2/12").echo(9)
			a := newSpace(t)
			p := h.port(a, "a", "10.32.0.1/12")

			offered := h.offer(p)
			h.run("ip", "link", "set", offered, "netns", a.path())
			a.sh(fmt.Sprintf("ip link set %s name %s; ip addr add 10.32.0.1/12 dev %[2]s; ip link set %[2]s up", offered, given))
			h.attach(a, "a", "10.32.0.1/12")
			a.hasRoute("10.32.0.0/12 via 169.254.53.1 dev ethwe proto 87 src 10.32.0.1 onlink")
			a.reaches("10.32.0.2:9")
			if got := a.run("ip", "-o", "link", "show", given); !strings.Contains(got, ": ethwe@") {
				t.Errorf("Docker finds %s as: %s", given, got)
			}

			if again := h.offer(p); again != "" {
				t.Errorf("a second interface, %s, is offered", again)
			}
		})
	}
}

// Each step of a handover, and of the removal, is applied without reading the whole host again.
func TestHandoverIsIncremental(t *testing.T) {
	h := newWatchedHost(t)
	h.in(func() { _ = h.h.OwnTables() }) // where the kernel can, as the router does
	t.Cleanup(func() { _ = h.h.tables.Release() })
	h.apply()
	h.container("first", "10.32.0.2/12") // creates what all containers share
	h.settle()
	after := func(step string) {
		t.Helper()
		if h.processEvents() || h.h.cache.config == nil {
			t.Errorf("%s causes a full reconciliation", step)
			h.settle()
		}
	}

	a := newSpace(t)
	offered := h.offer(h.port(a, "a", "10.32.0.1/12"))
	after("an offer")
	h.run("ip", "link", "set", offered, "netns", a.path())
	after("Docker's move")
	h.attach(a, "a", "10.32.0.1/12")
	after("the attach")
	h.detach(a, "a")
	after("the removal")
}

func TestNoOfferThatDockerWouldReject(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := newSpace(t)
	a.sh("ip link set lo up; ip route add 10.40.0.0/24 dev lo")
	if name := h.offer(h.port(a, "a", "10.32.0.1/12")); name != "" {
		t.Errorf("%s is offered despite an overlapping route", name)
	}
}

func TestAttachDisconnected(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	h.container("b", "10.32.0.2/12").echo(9)
	a := newSpace(t)

	h.in(func() {
		if err := h.h.AttachDisconnected(h.port(a, "a", "10.32.0.1/12")); err != nil {
			t.Error(err)
		}
		all, err := h.h.Attached()
		own, ownErr := h.h.ContainerAddrs(a.path(), "a")
		if len(all["a"])+len(own) > 0 || err != nil || ownErr != nil {
			t.Errorf("parked addresses count as used: %v, %v, %v, %v", all, own, err, ownErr)
		}
	})
	if got := a.run("ip", "-o", "-4", "addr", "show", "ethwe"); !strings.Contains(got, "10.32.0.1/12") {
		t.Errorf("a parked container has: %s", got)
	}
	a.misses("10.32.0.2:9")

	h.attach(a, "a", "10.32.0.1/12")
	a.sh("ip neigh flush all")
	a.reaches("10.32.0.2:9")
}

func TestInterfaceOptions(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := newSpace(t)
	p := h.port(a, "a", "10.32.0.1/12")
	p.Name, p.MaxMTU, p.Sysctls = "mesh.0", 1300, []string{"net.ipv4.conf.IFNAME.arp_ignore=2", "net.ipv4.neigh.ifname.app_solicit=3"}

	h.in(func() {
		if _, err := h.h.Attach(p); err != nil {
			t.Error(err)
		}
		if got, err := h.h.ContainerAddrs(a.path(), "a"); len(got) != 1 || got[0] != netip.MustParsePrefix("10.32.0.1/12") {
			t.Errorf("its addresses are %v, %v", got, err)
		}
	})
	got := a.sh("ip -o link show mesh.0; cat /proc/sys/net/ipv4/conf/mesh.0/arp_ignore /proc/sys/net/ipv4/neigh/mesh.0/app_solicit")
	if !strings.Contains(got, " mtu 1300 ") || !strings.HasSuffix(strings.TrimSpace(got), "\n2\n3") {
		t.Errorf("the interface is:\n%s", got)
	}

	for _, bad := range []string{"", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.forwarding=1", "net.ipv4.conf.IFNAME.../all/forwarding=1", "net.ipv4.conf.IFNAME.none=1"} {
		if CheckSysctl(bad) == nil {
			t.Errorf("CheckSysctl accepted %q", bad)
		}
	}
}

func TestFindNetNS(t *testing.T) {
	a := newSpace(t)
	root := t.TempDir()
	want, err := netns.ID(a.path())
	if err != nil {
		t.Fatal(err)
	}
	finds := func(when, want string) {
		t.Helper()
		if got, err := netns.Find(root, "/var/run/key"); got != want || err != nil {
			t.Errorf("%s: %q, %v; want %q", when, got, err, want)
		}
	}

	finds("without the file", "")
	a.sh("cd " + root + "; mkdir var run; ln -s /run var/run; touch run/key")
	finds("before the mount", "")
	if err := unix.Mount(a.path(), root+"/run/key", "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(root+"/run/key", unix.MNT_DETACH)
	finds("through an absolute link", want)
}

// Docker 28.0 to 29.6 panic if a sandbox is offered the name of an interface that they have failed to take back.
func TestOfferedNamesAreNeverReused(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := newSpace(t)
	p := h.port(a, "a", "10.32.0.1/12")

	seen := map[string]bool{}
	for range 3 {
		name := h.offer(p)
		if name == "" || seen[name] {
			t.Fatalf("offered %q after %v, want a new name", name, seen)
		}
		seen[name] = true
		h.run("ip", "link", "set", name, "netns", a.path())
		h.attach(a, "a", "10.32.0.1/12")
		h.detach(a, "a")
	}
}
