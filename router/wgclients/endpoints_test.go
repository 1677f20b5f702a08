package wgclients

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/api/routerclient"
	"weft/peer/wireguard"
)

func (m *model) replan() Plan {
	p := MakePlan(Inputs{Clients: m.Active(time.Now()), Reserved: m.reserved})
	m.Adopt(p)
	return p
}

func TestGatewayRemembersConnectedClients(t *testing.T) {
	m := newModel(t)
	now := time.Now()
	m.add(t, "nas")
	key := keyOf("nas")
	at := netip.MustParseAddrPort("198.51.100.9:4711")

	for _, step := range []struct {
		name   string
		status wireguard.PeerStatus
		after  time.Duration
		want   netip.AddrPort
	}{
		{"never connected", wireguard.PeerStatus{PublicKey: key}, 0, netip.AddrPort{}},
		{"connected", wireguard.PeerStatus{PublicKey: key, Endpoint: at, LastHandshake: now}, 0, at},
		{"the device is gone", wireguard.PeerStatus{}, time.Hour, at},
		{"no answer yet", wireguard.PeerStatus{PublicKey: key, Endpoint: at}, time.Minute, at},
		{"left", wireguard.PeerStatus{PublicKey: key, Endpoint: at, LastHandshake: now}, time.Hour, netip.AddrPort{}},
	} {
		m.status = step.status
		if _, err := m.storeEndpoints(now.Add(step.after)); err != nil {
			t.Fatal(err)
		}
		if wrote, _ := m.storeEndpoints(now.Add(step.after)); wrote {
			t.Errorf("%s: it writes without a change", step.name)
		}

		m.restart(t)
		if c := m.replan().Peers[0]; c.Endpoint != step.want || (c.Keepalive > 0) != step.want.IsValid() {
			t.Errorf("%s: the next router plans %v", step.name, c)
		}
	}
}

func TestLostEndpoints(t *testing.T) {
	m := newModel(t)
	for name, req := range map[string]routerclient.ClientRequest{
		"guest":     {Networks: []string{"shop", "10.40.0.0/24"}, Expires: "8h"},
		"typed":     {Endpoint: "203.0.113.7"},
		"named":     {Endpoint: "vpn.example.com"},
		"forwarded": {Endpoint: "198.51.100.1"},
	} {
		req.Name, req.PublicKey = name, keyOf(name).String()
		if _, err := m.Add(t.Context(), req); err != nil {
			t.Fatal(err)
		}
	}

	m.restart(t)
	m.replan()
	if len(m.Notices()) > 0 {
		t.Errorf("before the move: %v", m.Notices())
	}
	if got := fmt.Sprint(m.Report()[1].Networks, m.Report()[2].Networks); got != "[shop 10.40.0.0/24] [weft]" {
		t.Errorf("networks: %s", got)
	}

	m.endpoints = []netip.AddrPort{netip.MustParseAddrPort("203.0.113.8:6783")}
	got := m.Notices()
	if len(got) != 2 ||
		!strings.HasSuffix(got[0].Hint, ": weft client rm guest && weft client add guest --network shop,10.40.0.0/24 --expires 8h0m0s > guest.conf") ||
		got[1].Message != "the configuration of client typed names the endpoint 203.0.113.7:6783, which this host no longer has" {
		t.Errorf("after the move: %v", got)
	}
}
