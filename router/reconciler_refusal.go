package router

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"weft/host"
	"weft/internal/wait"
	"weft/peer"
	"weft/peer/wireguard"
)

// retryRefusedTables requests reconciliations while the kernel refuses a filter table, until ctx is canceled. No event
// says when it would accept the table.
func retryRefusedTables(ctx context.Context, h *host.Host, reconciled *wait.Broadcast, trigger func()) error {
	retry := wait.Backoff{First: time.Second, Max: 8 * time.Second}
	for {
		// The channel is taken before the check, so that a reconciliation in between is not missed.
		next := reconciled.Next()
		if h.Refusal().Cause == nil {
			retry.Reset()
		} else if retry.Sleep(ctx) == nil {
			// Wait for the reconciliation that is requested now, and not for one that ran during the sleep.
			next = reconciled.Next()
			trigger()
		}

		select {
		case <-ctx.Done():
			return nil
		case <-next:
		}
	}
}

// clientGate keeps a WireGuard client off the device until the firewall confines its addresses. Before that, its
// packets would pass for those of another host, which the firewall trusts to have checked the sender's subnet.
type clientGate struct {
	admitted map[peer.Key][]netip.Prefix // the allowed IPs of each client; nil before the first plan
}

// retainAdmitted returns the planned clients with only their admitted addresses, and forgets all other clients and
// addresses. A new router admits what the device has already.
func (g *clientGate) retainAdmitted(
	planned []wireguard.PeerConfig, deviceStatus func(peer.Key) wireguard.PeerStatus,
) (kept []wireguard.PeerConfig) {
	for _, c := range planned {
		admitted := g.admitted[c.PublicKey]
		if g.admitted == nil {
			admitted = deviceStatus(c.PublicKey).AllowedIPs
		}

		isNew := func(p netip.Prefix) bool { return !slices.Contains(admitted, p) }
		c.AllowedIPs = slices.DeleteFunc(slices.Clone(c.AllowedIPs), isNew)
		if len(c.AllowedIPs) > 0 {
			kept = append(kept, c)
		}
	}

	g.setAdmitted(kept)
	return kept
}

// setAdmitted replaces the admitted clients, and reports whether any of them or their addresses is new.
func (g *clientGate) setAdmitted(clients []wireguard.PeerConfig) (added bool) {
	before := g.admitted
	g.admitted = make(map[peer.Key][]netip.Prefix, len(clients))
	for _, c := range clients {
		g.admitted[c.PublicKey] = c.AllowedIPs
		added = added || !slices.Equal(before[c.PublicKey], c.AllowedIPs)
	}
	return added
}
