package doctor

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestExamineMTUs(t *testing.T) {
	unremarkable := []MTUProbe{{"full", 1420, 1420}, {"silent", 0, 0}, {"reported as a fault", 1200, 1420}}
	if got := ExamineMTUs(unremarkable); got != nil {
		t.Errorf("ExamineMTUs = %v, want no findings", got)
	}
	want := []Result{Good("mtu", "routes follow a lower path MTU to host2 (1328 of 1420 bytes)")}
	if got := ExamineMTUs(append(unremarkable, MTUProbe{"host2", 1328, 1420})); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestNarrowLinkNamesTheInterface(t *testing.T) {
	f := healthy()
	c := &f.Report.Router.Connections[0]
	c.MTU, c.Endpoint = 1200, "100.64.0.2:6783"
	f.NarrowInterfaces = map[string]string{c.Peer: "tailscale0"}
	found := f.checkLink(*c)
	if len(found) != 1 || !strings.HasSuffix(found[0].Text, "interface tailscale0") ||
		!strings.Contains(found[0].Try, "on host2, with its private and public addresses except 100.64.0.2:") {
		t.Errorf("got %+v, want one finding with the interface, and the address to withdraw", found)
	}
}

func TestLowMTUPassesOnlyInsideVPN(t *testing.T) {
	for _, tt := range []struct {
		name, iface string
		mtu         int
		ipv6, note  bool
	}{
		{name: "Tailscale", iface: "tailscale0", mtu: 1200, note: true},
		{name: "containers lose IPv6", iface: "tailscale0", mtu: 1200, ipv6: true},
		{name: "narrower than any VPN with IPv6", iface: "tun0", mtu: 1199},
		{name: "no local interface is the cause", mtu: 1200},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := healthy()
			c := f.Report.Router.Connections[0]
			c.MTU, c.Endpoint = tt.mtu, "100.64.0.2:6783"
			f.NarrowInterfaces = map[string]string{c.Peer: tt.iface}
			if tt.ipv6 {
				f.Report.Router.IPv6Range = netip.MustParsePrefix("fd00::/96")
			}

			found := f.checkLink(c)
			if len(found) != 1 || found[0].OK != tt.note || found[0].Note != tt.note {
				t.Errorf("got %+v, want one finding with OK and Note %v", found, tt.note)
			}
		})
	}
}
