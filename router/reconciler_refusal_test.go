package router

import (
	"net/netip"
	"reflect"
	"testing"

	"weft/peer"
	"weft/peer/wireguard"
)

func TestClientGate(t *testing.T) {
	client := func(key byte, addr string) wireguard.PeerConfig {
		return wireguard.PeerConfig{PublicKey: peer.Key{key}, AllowedIPs: []netip.Prefix{netip.MustParsePrefix(addr)}}
	}
	old, fresh := client(1, "10.32.0.1/32"), client(2, "10.32.0.2/32")
	device := func(k peer.Key) (s wireguard.PeerStatus) {
		if k == old.PublicKey {
			s.AllowedIPs = old.AllowedIPs
		}
		return s
	}

	var g clientGate
	keeps := func(when string, planned []wireguard.PeerConfig, want ...wireguard.PeerConfig) {
		t.Helper()
		if got := g.retainAdmitted(planned, device); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the device gets %v, want %v", when, got, want)
		}
	}

	both := []wireguard.PeerConfig{old, fresh}
	keeps("after a restart", both, old)

	if !g.setAdmitted(both) || g.setAdmitted(both) {
		t.Error("admit must report a new client once")
	}
	keeps("once the firewall has both", both, old, fresh)

	keeps("with another address", []wireguard.PeerConfig{old, client(2, "10.40.0.2/32")}, old)
	keeps("after a removal", nil)
	keeps("when the same key returns", both)
}
