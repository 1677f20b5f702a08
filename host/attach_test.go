package host

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"weft/host/netns"
)

func TestAttachIsIdempotent(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12", "10.60.0.1/24")
	h.c.MeshPrefixes = append(h.c.MeshPrefixes, netip.MustParsePrefix("10.60.0.0/24"))
	h.run("iptables", "-P", "FORWARD", "DROP")
	h.tunnel()
	h.apply()

	changes := h.events()
	inside := a.events()
	// The kernel reports an IPv6 address once one of its workers has created the local route. No further events follow.
	for begin := time.Now(); !strings.Contains(h.run("ip", "-6", "route", "show", "table", "local"), testControl.String()); {
		if time.Since(begin) > patience {
			t.Fatal("no local route to the control address")
		}
	}
	for len(changes()) > 0 {
	}

	// A new Host acts like a restarted router, which knows only the kernel's state.
	again := New(slog.New(slog.DiscardHandler))
	for _, host := range []*Host{h.h, again} {
		h.h = host
		h.attach(a, "a", "10.32.0.1/12", "10.60.0.1/24")
		h.apply()
	}
	if got := changes(); len(got) > 0 {
		t.Errorf("the host changed: %v", got)
	}
	if got := inside(); len(got) > 0 {
		t.Errorf("the container changed: %v", got)
	}

	h.c.Containers = nil
	h.apply()
	if got := changes(); len(got) == 0 {
		t.Error("a change was not seen: the test shows nothing")
	}
}

func TestSeveralAddresses(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.1.1/24")
	b := h.container("b", "10.32.1.2/24", "10.32.2.2/24", "10.32.1.3/24")
	a.echo(9)
	b.echo(9)

	b.hasRoute("10.32.1.0/24 via 169.254.53.1 dev ethwe proto 87 src 10.32.1.2 onlink")
	b.hasRoute("10.32.2.0/24 via 169.254.53.1 dev ethwe proto 87 src 10.32.2.2 onlink")
	a.reaches("10.32.1.2:9")
	for _, src := range []string{"10.32.1.2", "10.32.1.3"} {
		if err := b.ask(src, "10.32.1.1:9", patience); err != nil {
			t.Errorf("no reply to a request from %s: %v", src, err)
		}
	}

	// When the subnet's first address is removed, the second one stays and becomes the primary address.
	h.detach(b, "b", "10.32.1.3/24")
	b.lacksRoute("10.32.2.0/24")
	b.hasRoute("10.32.1.0/24 via 169.254.53.1 dev ethwe proto 87 src 10.32.1.3 onlink")
	if got := b.run("ip", "-o", "-4", "addr", "show", "ethwe"); strings.Contains(got, "10.32.1.2/") || !strings.Contains(got, "10.32.1.3/24") {
		t.Errorf("addresses after the detach = %s, want 10.32.1.3/24 and not 10.32.1.2", got)
	}
	b.reaches("10.32.1.1:9")
	a.misses("10.32.1.2:9")
}

// detach leaves the container with addrs.
func (h *testHost) detach(s *space, key string, addrs ...string) {
	h.t.Helper()
	p := InterfaceConfig{NetNS: s.path(), Key: key}
	for _, a := range addrs {
		p.Addrs = append(p.Addrs, netip.MustParsePrefix(a))
	}
	h.in(func() {
		if err := h.h.Detach(p); err != nil {
			h.t.Errorf("Detach: %v", err)
		}
	})

	var local []Container
	for _, l := range h.c.Containers {
		if l.Veth == VethName(key) {
			l.Addrs = p.Addrs
		}
		if len(l.Addrs) > 0 {
			local = append(local, l)
		}
	}
	h.c.Containers = local
	h.apply()
}

func TestDetach(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")

	for range 2 {
		h.detach(a, "a")
		if got := a.run("ip", "-o", "link"); strings.Contains(got, "ethwe") {
			t.Errorf("ethwe is still there: %s", got)
		}
	}
	h.lacksRoute("10.32.0.1")
	if got := h.run("nft", "list", "ruleset"); strings.Contains(got, "10.32.0.1 ") {
		t.Errorf("the firewall still knows the address:\n%s", got)
	}

	h.in(func() {
		gone := InterfaceConfig{NetNS: "/proc/0/ns/net", Key: "never", Addrs: []netip.Prefix{netip.MustParsePrefix("10.32.0.9/12")}}
		if err := h.h.Detach(gone); err != nil {
			t.Errorf("Detach of what never was: %v", err)
		}
		if err := h.h.Detach(InterfaceConfig{Key: "never"}); err != nil {
			t.Errorf("Detach of what never was: %v", err)
		}
		if err := unregisterLink(1); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("deleting lo returns %v, want the kernel's refusal", err)
		}
		if _, err := h.h.Attach(gone); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Attach to a namespace that is gone: %v", err)
		}
	})
}

func TestContainerRestarts(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	b := h.container("b", "10.32.0.2/12")
	b.echo(9)

	old := newSpace(t)
	mac := h.attach(old, "a", "10.32.0.1/12")
	old.reaches("10.32.0.2:9")

	// The old namespace may still exist when the new one appears.
	again := newSpace(t)
	if got := h.attach(again, "a", "10.32.0.1/12"); got != mac {
		t.Errorf("MAC was %s, is %s", mac, got)
	}
	again.reaches("10.32.0.2:9")
	if got := old.run("ip", "-o", "link"); strings.Contains(got, "ethwe") {
		t.Errorf("the old namespace keeps %s", got)
	}

	again.file.Close()
	third := newSpace(t)
	h.attach(third, "a", "10.32.0.1/12")
	third.reaches("10.32.0.2:9")
	if got := third.run("ip", "-o", "link", "show", "ethwe"); !strings.Contains(got, mac) {
		t.Errorf("MAC %s is not on %s", mac, got)
	}
}

// Users can choose a container's MAC address.
func TestCustomMAC(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	client, server := h.container("client", "10.32.0.1/12"), newSpace(t)
	server.echo(9)

	p := h.port(server, "server", "10.32.0.2/12")
	p.MAC = "02:42:ac:11:00:02"
	h.in(func() {
		if mac, err := h.h.Attach(p); err != nil || mac != p.MAC {
			t.Errorf("Attach = %s, %v; want the MAC %s", mac, err, p.MAC)
		}
	})

	h.c.Containers = append(h.c.Containers, Container{Veth: VethName(p.Key), Addrs: p.Addrs, MAC: p.MAC})
	h.apply()
	client.reaches("10.32.0.2:9")
	if got := server.run("ip", "-o", "link", "show", "ethwe"); !strings.Contains(got, p.MAC) {
		t.Errorf("ethwe = %s, want the MAC %s", got, p.MAC)
	}
}

// A client that keeps retrying reaches the next container with the same address immediately.
func TestReusedAddressIsReachableImmediately(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.c.OwnedPrefixes = h.c.MeshPrefixes
	h.tunnel()
	h.apply()
	client := h.container("client", "10.32.0.1/12")

	for i := range 3 {
		key := fmt.Sprint("server ", i)
		server := newSpace(t)
		server.echo(9)
		h.attach(server, key, "10.32.0.2/12")
		client.reaches("10.32.0.2:9")
		if got := h.run("bridge", "fdb", "show", "dev", VethName(key)); !strings.Contains(got, containerMAC(VethName(key)).String()+" master weft static") {
			t.Errorf("what is for %s may go to all ports: %s", key, got)
		}

		h.detach(server, key)
		// A request during the swap reaches the new container.
		if i == 2 {
			h.c.InactiveAddrs = []netip.Addr{netip.MustParseAddr("10.32.0.2")}
			h.apply()
			asked := make(chan error)
			go func() { asked <- client.sendBytes("10.32.0.2:80", 10) }()
			for !strings.Contains(client.run("ss", "-tn", "state", "syn-sent"), "10.32.0.2:80") {
			}
			server.sink(80)
			h.c.InactiveAddrs = nil
			h.attach(server, "next", "10.32.0.2/12")
			if err := <-asked; err != nil {
				t.Errorf("a request was lost: %v", err)
			}
			break
		}

		client.wantHostUnreachable("10.32.0.2:80")
		if got := h.run("ip", "neigh", "show", "10.32.0.2"); got != "" {
			t.Errorf("neighbour entry of the released address = %s, want none", got)
		}
	}
}

func TestAttachRejectsInvalidRequests(t *testing.T) {
	h := newTestHost(t)
	a := newSpace(t)
	p := InterfaceConfig{NetNS: a.path(), Key: "a", Addrs: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}}
	refuse := func(p InterfaceConfig, want string) {
		t.Helper()
		h.in(func() {
			if _, err := h.h.Attach(p); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		})
	}

	refuse(p, "no such interface") // no bridge yet
	h.apply()
	own := p
	own.NetNS = h.path()
	refuse(own, "the host's own")
	for _, bad := range []string{"127.0.0.1/8", "224.0.0.1/24", "169.254.53.1/16", "fd00::1/64", "0.0.0.0/8"} {
		wrong := p
		wrong.Addrs = []netip.Prefix{netip.MustParsePrefix(bad)}
		refuse(wrong, "container address "+bad)
	}

	a.run("ip", "link", "add", "ethwe", "type", "bridge")
	refuse(p, "was not created by weft")
	b := h.container("b", "10.32.0.2/12")
	p.NetNS = b.path()
	refuse(p, "is already attached as b")
}

func TestInterfaceNamesAndNamespaceIDs(t *testing.T) {
	t.Run("veth name", func(t *testing.T) {
		name := VethName("a")
		if name == VethName("b") {
			t.Errorf("two keys have the name %s", name)
		}
		if len(name) != 13 {
			t.Errorf("%s has %d bytes, want 13", name, len(name))
		}
		if !isVethName(name) {
			t.Errorf("isVethName(%s) = false, want true", name)
		}
		if got := VethName("a"); got != name {
			t.Errorf("the same key's next name = %v, want %v", got, name)
		}
	})

	t.Run("MAC address", func(t *testing.T) {
		if got := containerMAC("vwe0123456789").String(); got != "0a:01:23:45:67:89" {
			t.Errorf("containerMAC = %s, want 0a:01:23:45:67:89", got)
		}
	})

	t.Run("other names", func(t *testing.T) {
		for _, no := range []string{"vwe", "vwe012345678", "vwe01234567zz", "veth0123456789", "vwe01234567890"} {
			if isVethName(no) {
				t.Errorf("%s is no name of ours", no)
			}
		}
	})

	t.Run("namespace by two paths", func(t *testing.T) {
		id, err := netns.ID("/proc/self/ns/net")
		if err != nil {
			t.Fatalf("netns.ID: %v", err)
		}
		if id == "" {
			t.Error("the ID is empty")
		}
		if byPID, _ := netns.ID(fmt.Sprintf("/proc/%d/ns/net", os.Getpid())); byPID != id {
			t.Errorf("the ID by PID = %q, want %q", byPID, id)
		}
	})

	t.Run("missing namespace", func(t *testing.T) {
		if _, err := netns.ID("/nowhere"); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("netns.ID = %v, want os.ErrNotExist", err)
		}
	})
}
