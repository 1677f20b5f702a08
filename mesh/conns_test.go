package mesh

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
)

// endlessDial is a SocketFactory whose dials block until they are cancelled.
type endlessDial struct{ SocketFactory }

func (endlessDial) Dial(ctx context.Context, _ netip.AddrPort) (net.Conn, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// When the host loses an address, dials in progress are cancelled, because they may be using it. Adding or
// reordering addresses cancels nothing.
func TestAddressLossCancelsDials(t *testing.T) {
	a, b := netip.MustParseAddrPort("192.0.2.1:1"), netip.MustParseAddrPort("192.0.2.2:1")
	other := netip.AddrPortFrom(a.Addr(), 2)
	for name, tc := range map[string]struct {
		before, now []netip.AddrPort
		ends        bool
	}{
		"added":         {[]netip.AddrPort{a}, []netip.AddrPort{a, b}, false},
		"another order": {[]netip.AddrPort{a, b}, []netip.AddrPort{b, a}, false},
		"another port":  {[]netip.AddrPort{a}, []netip.AddrPort{other}, false},
		"lost":          {[]netip.AddrPort{a, b}, []netip.AddrPort{b}, true},
		"moved":         {[]netip.AddrPort{a}, []netip.AddrPort{b}, true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, _ *world) {
				o := newConnTracker()
				ctx := t.Context()
				ended := false
				go func() {
					_, err := o.dial(ctx, endlessDial{}, b, "")
					ended = err != nil
				}()
				synctest.Wait()

				o.closeFromLostAddrs(tc.before, tc.now)
				synctest.Wait()
				if ended != tc.ends {
					t.Errorf("dial cancelled: %v, want %v", ended, tc.ends)
				}
			})
		})
	}
}
