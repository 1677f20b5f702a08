package host

import (
	"errors"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// A kernel that was booted without IPv6 is reported with a hint, and the rest of the host is configured anyway.
func TestKernelWithoutIPv6(t *testing.T) {
	h := newTestHost(t)
	h.tunnel()

	var err error
	// The mounts belong to the thread, which exits with this function.
	h.in(func() {
		for _, e := range []error{
			unix.Unshare(unix.CLONE_NEWNS),
			unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
			unix.Mount("none", "/proc/sys/net/ipv6", "tmpfs", 0, ""), // hides what such a kernel lacks
		} {
			if e != nil {
				t.Errorf("hide IPv6: %v", e)
				return
			}
		}
		err = h.h.Apply(h.c)
	})
	if !errors.Is(err, errNoIPv6) {
		t.Fatalf("got %v, want an error of the kernel without IPv6", err)
	}
	h.hasRoute("unreachable 10.32.0.0/12")

	h.apply()
	if got := h.run("ip", "-6", "addr", "show", "weftwg"); !strings.Contains(got, testControl.String()) {
		t.Errorf("no control address once IPv6 is there:\n%s", got)
	}
}

// An interface loses its IPv6 sysctls below an MTU of 1,280, which must not pass for a kernel without IPv6.
func TestLoweredTunnelMTUIsRepaired(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.apply()

	h.sh("ip link set weftwg mtu 1200")
	h.apply()
	if got := h.run("ip", "-6", "addr", "show", "weftwg"); !strings.Contains(got, testControl.String()) {
		t.Errorf("the control address is not restored:\n%s", got)
	}
}
