package host

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
)

// Containers' addresses are found without a path to their namespaces, even if the interface was renamed or only an open
// file keeps the namespace alive.
func TestAttached(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	want := func(what, want string) {
		t.Helper()
		h.in(func() {
			found, err := h.h.Attached()
			if err != nil {
				t.Errorf("%s: Attached failed: %v", what, err)
			}
			var lines []string
			for k, as := range found {
				slices.SortFunc(as, netip.Prefix.Compare)
				lines = append(lines, fmt.Sprint(k, as))
			}
			slices.Sort(lines)
			if got := strings.Join(lines, " "); got != want {
				t.Errorf("%s: %s, want %s", what, got, want)
			}
		})
	}

	want("nothing is attached", "")
	a := h.container("a", "10.32.0.1/12", "10.60.0.1/24")
	b := h.container("b", "10.32.0.2/12")
	h.run("ip", "link", "add", "vwe0123456789", "type", "bridge")
	b.run("ip", "addr", "add", "192.0.2.1/24", "dev", "lo")
	want("two", "a[10.32.0.1/12 10.60.0.1/24] b[10.32.0.2/12]")

	a.run("ip", "addr", "del", "10.32.0.1/12", "dev", "ethwe")
	b.sh("ip link set ethwe down; ip link set ethwe name other; ip addr flush dev other; ip addr add 10.32.0.3/16 dev other")
	want("as they are now", "a[10.60.0.1/24] b[10.32.0.3/16]")

	b.run("ip", "link", "set", "other", "netns", h.path())
	want("back on the host, where an interface loses its addresses", "a[10.60.0.1/24] b[]")
	h.sh("ip addr add 10.32.0.4/16 dev other")
	want("back on the host", "a[10.60.0.1/24] b[10.32.0.4/16]")

	b.file.Close()
	h.run("ip", "link", "del", "other")
	a.run("ip", "link", "del", "ethwe")
	want("gone", "")
}

// The kernel deletes the interfaces of a namespace some time after its last user has gone. The router's own namespaces
// are in that state when it restarts.
func TestAttachedWhileNamespaceIsDestroyed(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")

	h.in(func() {
		outer, err := netlink.LinkByName(VethName("a"))
		if err != nil {
			t.Error(err)
			return
		}

		a.file.Close()
		for deadline := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
			found, err := h.h.Attached()
			if err != nil || time.Now().After(deadline) {
				t.Errorf("Attached = %v, %v; want the interface to disappear without an error", found, err)
				return
			}
			if len(found) == 0 {
				break
			}
		}

		// The pair may also disappear between the listing and the query.
		if addrs, err := innerAddrs(outer.Attrs()); addrs != nil || err != nil {
			t.Errorf("a pair whose namespace is gone has %v, %v; want no address and no error", addrs, err)
		}
	})
}

// In a 32-bit program, a namespace that is being destroyed has the same ID as the host's own.
func TestInnerAddrsAreNeverThoseOfTheHost(t *testing.T) {
	h := newTestHost(t)
	h.sh("ip link add lan0 index 77 type bridge; ip addr add 192.168.1.5/24 dev lan0")

	h.in(func() {
		dying := &netlink.LinkAttrs{Name: VethName("a"), Index: 78, ParentIndex: 77, NetNsID: -1}
		if addrs, err := innerAddrs(dying); addrs != nil || err != nil {
			t.Errorf("a dying container has %v, %v; want no address and no error", addrs, err)
		}
	})
}

// Docker may take an interface back, or weft delete it, between the listing and the query.
func TestInnerAddrsOfDepartedInterface(t *testing.T) {
	h := newTestHost(t)
	h.apply()

	for key, change := range map[string]string{"deleted": "del ethwe", "moved": "set ethwe netns " + h.path()} {
		c := h.container(key, "10.32.0.1/12")
		h.c.Containers = nil // frees the address for the next container
		var outer netlink.Link
		var err error
		h.in(func() { outer, err = netlink.LinkByName(VethName(key)) })
		if err != nil {
			t.Fatal(err)
		}

		c.sh("ip link " + change)
		h.in(func() {
			if addrs, err := innerAddrs(outer.Attrs()); addrs != nil || err != nil {
				t.Errorf("a %s interface has %v, %v; want no address and no error", key, addrs, err)
			}
		})
	}
}
