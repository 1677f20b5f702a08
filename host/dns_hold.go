package host

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"weft/host/internal/nft"
)

// HoldDNS arranges that queries to these IPv4 addresses of the host are dropped, rather than refused,
// for up to 14 s after this process exits, so that clients retry until the next router answers. It
// takes the complete list and is idempotent. [Host.SuspendDNS], [Host.Stop] and [Host.Remove] end it.
func (h *Host) HoldDNS(servers []netip.AddrPort) error {
	servers = slices.DeleteFunc(sortedDNS(servers), func(s netip.AddrPort) bool { return !s.Addr().Is4() })
	write := func(conn *nftables.Conn, renewal nft.Rule) {
		var rules []nft.Rule
		for _, s := range servers {
			rules = append(rules, silenceRules(s.Addr(), int(s.Port()), int(s.Port()))...)
		}
		writeRawChain(conn, []nft.Rule{renewal}, rules)
	}
	return h.dnsHold.set(servers, &ruleLease{leaseScope: dnsScope, log: h.log, write: write})
}

// SuspendDNS starts the 14 s of [Host.HoldDNS] now. It is for a router that exits to be restarted.
func (h *Host) SuspendDNS() error { return h.dnsHold.suspend() }
