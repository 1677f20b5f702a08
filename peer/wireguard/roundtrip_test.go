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

// The test pings one host that answers and one that does not exist.
func TestRoundTrips(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	for h, addr := range map[*testHost]string{a: "fd57::a/64", b: "fd57::b/64"} {
		h.must("set address", func() error {
			link, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			p, err := netlink.ParseAddr(addr)
			if err != nil {
				return err
			}
			p.Flags = unix.IFA_F_NODAD
			return netlink.AddrAdd(link, p)
		})
	}

	there, nobody := netip.MustParseAddr("fd57::b"), netip.MustParseAddr("fd57::c")
	const pings = 3
	ask := func(wait time.Duration, to ...netip.Addr) (took map[netip.Addr]PingResult) {
		ctx, cancel := context.WithTimeout(t.Context(), wait)
		defer cancel()
		a.must("ping", func() (err error) {
			took, err = Ping(ctx, netip.MustParseAddr("fd57::a"), pings, to...)
			return errors.Join(err, context.Cause(t.Context()))
		})
		return took
	}

	begun := time.Now()
	if took := ask(time.Minute, there); took[there].Answered != pings || took[there].Fastest <= 0 || took[there].Fastest > time.Since(begun) {
		t.Errorf("RTTs of a live host = %v, want all %d pings answered and a plausible minimum", took, pings)
	}

	if took := ask(2*time.Second, nobody, there); len(took) != 1 || took[there].Answered != pings {
		t.Errorf("RTTs of an absent and a live host = %v, want only the live one, with %d answers", took, pings)
	}
}
