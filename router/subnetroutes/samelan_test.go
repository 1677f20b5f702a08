package subnetroutes

import (
	"net/netip"
	"testing"

	"weft/api/routerclient"
	"weft/host/underlay"
	"weft/peer"
	"weft/peer/wireguard"
	"weft/router/payload"
)

// tunnelTo is a set of tunnels that all have one endpoint.
type tunnelTo struct {
	Tunnels
	endpoint netip.Addr
}

func (t tunnelTo) PeerStatus(peer.Key) wireguard.PeerStatus {
	return wireguard.PeerStatus{Endpoint: netip.AddrPortFrom(t.endpoint, 6783)}
}

func TestTwoLANsWithOnePrefix(t *testing.T) {
	const lan, far, near = "192.168.1.0/24", "203.0.113.7", "192.168.1.2"
	attached := underlay.Network{Dev: "eth1"}
	for _, tt := range []struct {
		name, prefix, endpoint string
		network                underlay.Network // this host's, with the same prefix
		down, own, accepted    bool
		advertises, accepts    bool // the commands succeed
	}{
		{name: "another site", prefix: lan, endpoint: far, network: attached},
		{name: "carrier-grade NAT", prefix: "100.64.0.0/24", endpoint: far, network: attached},
		{name: "same LAN", prefix: lan, endpoint: near, network: attached, advertises: true, accepts: true},
		{name: "only dialed on the LAN", prefix: lan, endpoint: near, network: attached, down: true},
		{name: "a gateway already", prefix: lan, endpoint: far, network: attached, own: true, advertises: true, accepts: true},
		{name: "accepted already", prefix: lan, endpoint: far, network: attached, accepted: true, accepts: true},
		{name: "public", prefix: "198.51.100.0/24", endpoint: far, network: attached, advertises: true, accepts: true},
		{name: "behind a router", prefix: lan, endpoint: far, network: underlay.Network{Dev: "eth1", NextHop: true}, accepts: true},
		{name: "Docker's bridge", prefix: lan, endpoint: far, network: underlay.Network{Dev: "br-1", Docker: true}, accepts: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			route := prefix(tt.prefix)
			tt.network.Prefix = route
			m := &machine{values: map[string][]byte{}, networks: []underlay.Network{tt.network}}
			if tt.own {
				m.values[tt.prefix] = []byte(`{"Networks":["weft"]}`)
			}
			f := m.start(t)
			f.opts.Tunnels = tunnelTo{endpoint: netip.MustParseAddr(tt.endpoint)}
			if tt.accepted {
				f.opts.Accept = privateRanges
			}
			office := Gateway{ID: peer.ID{1}, Name: "office", Up: !tt.down, Routes: []payload.Route{{Prefix: route, Network: "weft"}}}
			in := Inputs{Range: meshRange, Gateways: []Gateway{office}}
			f.lastInputs.Store(&in)
			f.Adopt(MakePlan(in))

			if err := f.CheckAccept([]netip.Prefix{route}); (err == nil) != tt.accepts {
				t.Errorf("accepting the route: %v, want success = %v", err, tt.accepts)
			}
			if err := f.CheckAccept([]netip.Prefix{prefix("172.30.0.0/16")}); err != nil {
				t.Errorf("accepting another prefix: %v", err)
			}

			req := routerclient.RoutesRequest{Prefixes: []string{tt.prefix}}
			_, err := f.applyEdit(req, f.advertise)
			if _, stored := m.values[tt.prefix]; (err == nil) != tt.advertises || stored != tt.advertises {
				t.Errorf("advertising the route: %v, stored = %v, want success = %v", err, stored, tt.advertises)
			}
			req.SameLAN = true
			if _, err := f.applyEdit(req, f.advertise); err != nil {
				t.Errorf("advertising it with --same-lan: %v", err)
			}
		})
	}
}
