package host

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/host/underlay"
)

func TestLocalNetworksFollowLinkChanges(t *testing.T) {
	h := newTestHost(t)
	ctx, cancel := context.WithCancel(t.Context())
	pokes := make(chan struct{}, 1)
	ended := make(chan error, 1)
	go h.in(func() {
		ended <- h.h.Watch(ctx, func() {
			select {
			case pokes <- struct{}{}:
			default:
			}
		})
	})
	<-pokes // Watch has started

	for _, c := range []struct {
		do   string
		want []string
	}{
		{"ip link add br-net type bridge; ip link set br-net address 0a:00:00:00:00:01; ip addr add 172.30.0.1/24 dev br-net", []string{"172.30.0.0/24"}},
		{"ip link add vmcable type veth peer vmend; ip addr add 192.0.2.1/24 dev vmcable; ip link set vmend master br-net", []string{"172.30.0.0/24", "192.0.2.1/32"}},
		{"ip link add br-out type vxlan id 5 dstport 4789 dev lo; ip link set br-out master br-net", []string{"172.30.0.1/32", "192.0.2.1/32"}},
		{"ip link del br-out", []string{"172.30.0.0/24", "192.0.2.1/32"}},
		{"ip link set br-net up; ip addr flush dev br-net scope link; ip route add default via 172.30.0.9", []string{"172.30.0.1/32", "192.0.2.1/32"}},
		{"ip link del br-net", []string{"192.0.2.1/32"}},
	} {
		h.sh(c.do)
		want := slices.Sorted(slices.Values(append(c.want, "127.0.0.0/8", "127.0.0.1/32", "::1/128", "::1/128")))
		deadline := time.After(patience)
		for got := []string{}; !slices.Equal(got, want); {
			select {
			case <-pokes:
			case <-deadline:
				t.Fatalf("after %q: %v, want %v", c.do, got, want)
			}

			var ps []netip.Prefix
			var err error
			h.in(func() { ps, err = underlay.HostLocalNetworks() })
			if err != nil {
				t.Fatal(err)
			}
			got = got[:0]
			for _, p := range ps {
				got = append(got, fmt.Sprint(p))
			}
			slices.Sort(got)
		}
	}

	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
