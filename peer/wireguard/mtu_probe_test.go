package wireguard

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The test probes another host whose NIC has a lower MTU.
func TestCarriesDetectsLowerMTU(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	address := func(h *testHost, addr string, mtu int) netip.Addr {
		t.Helper()
		h.must("set address and MTU", func() error {
			link, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			p, err := netlink.ParseAddr(addr + "/64")
			if err != nil {
				return err
			}
			p.Flags = unix.IFA_F_NODAD
			return errors.Join(netlink.LinkSetMTU(link, mtu), netlink.AddrAdd(link, p))
		})
		return netip.MustParseAddr(addr)
	}
	from, to := address(a, "fd57::a", 1500), address(b, "fd57::b", 1400)

	try := func(to netip.Addr, size int, wait time.Duration) (yes bool, err error) {
		ctx, cancel := context.WithTimeout(t.Context(), wait)
		defer cancel()
		a.do(func() error {
			yes, err = ProbePacketSize(ctx, from, to, size)
			return nil
		})
		return yes, err
	}

	for size, want := range map[int]bool{
		0:    true,
		1280: true,
		1400: true,
		// A NIC accepts four bytes more than it sends, to leave room for a VLAN tag. The reply is then fragmented.
		1404: false,
		1450: false, // dropped in transit
		1501: false, // not sent
	} {
		if yes, err := try(to, size, 10*time.Second); yes != want || err != nil {
			t.Errorf("probe of %d bytes = %v, %v; want %v", size, yes, err, want)
		}
	}

	if _, err := try(netip.MustParseAddr("fd57::c"), 1280, 50*time.Millisecond); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("ping of an absent host = %v, want context.DeadlineExceeded", err)
	}
}
