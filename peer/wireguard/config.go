package wireguard

import (
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"weft/peer"
)

// PeerConfig is the desired configuration of one WireGuard peer.
type PeerConfig struct {
	PublicKey    peer.Key
	PresharedKey peer.Key       // zero: none
	Endpoint     netip.AddrPort // zero: keep the device's endpoint, which it may have learned by roaming
	AllowedIPs   []netip.Prefix // sources accepted from the peer and destinations routed to it; unique across peers
	Keepalive    time.Duration  // whole seconds up to 65535 s; zero: off
}

// Format prints the configuration without its preshared key, for every verb.
func (c PeerConfig) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "{%s endpoint %s allowed %v keepalive %s}", c.PublicKey, c.Endpoint, c.AllowedIPs, c.Keepalive)
}

// LogValue hides the preshared key as Format does.
func (c PeerConfig) LogValue() slog.Value { return slog.StringValue(fmt.Sprint(c)) }

// PeerStatus is the device's current state for one peer.
type PeerStatus struct {
	PublicKey        peer.Key
	Endpoint         netip.AddrPort // where the last authenticated packet came from, or as set; zero: none
	LastHandshake    time.Time      // zero: never
	RxBytes, TxBytes int64          // WireGuard messages, handshakes included, without UDP headers
	AllowedIPs       []netip.Prefix // sorted
}

// peerState is the actual or desired state of a peer. Its allowed IPs are sorted, so that planSteps can search them.
type peerState struct{ PeerConfig }

func (p peerState) allowsPrefix(a netip.Prefix) bool {
	_, found := slices.BinarySearchFunc(p.AllowedIPs, a, netip.Prefix.Compare)
	return found
}

// sortedStates normalizes configurations for planSteps, and sorts them by public key. It does not modify configs.
func sortedStates(configs []PeerConfig) []peerState {
	out := make([]peerState, len(configs))
	for i, c := range configs {
		c.Endpoint = unmapped(c.Endpoint)
		if !slices.IsSortedFunc(c.AllowedIPs, netip.Prefix.Compare) {
			c.AllowedIPs = slices.SortedFunc(slices.Values(c.AllowedIPs), netip.Prefix.Compare)
		}
		out[i] = peerState{c}
	}

	slices.SortFunc(out, func(a, b peerState) int { return slices.Compare(a.PublicKey[:], b.PublicKey[:]) })
	return out
}

func unmapped(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
}

var _ interface {
	fmt.Formatter
	slog.LogValuer
} = Options{}

// Format prints the options without the private key, for every verb.
func (o Options) Format(f fmt.State, _ rune) {
	_, _ = io.WriteString(f, "{"+o.Interface+" "+string(o.Datapath)+"}")
}

// LogValue hides the private key as Format does.
func (o Options) LogValue() slog.Value { return slog.StringValue(fmt.Sprint(o)) }
