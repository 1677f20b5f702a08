package host

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"

	"weft/host/internal/nft"
	"weft/host/internal/rtnl"
)

// Dropped returns how many packets the firewall has dropped or rejected since its rules were written, keyed by
// rule comment. Of bridged frames it counts only those with a spoofed source address, because the bridge drops copies
// of every ARP request. Transmit drops of the tunnel interface are reported as "tunnel full".
func (h *Host) Dropped() (map[string]uint64, error) {
	// One socket serves all the requests.
	socket, err := nft.Open()
	if err != nil {
		return nil, err
	}
	defer socket.Close()

	chains, err := nft.ReadChains(socket.Conn(), func(c *nftables.Chain) bool { return nft.IsOwnTable(c.Table) })
	if err != nil {
		return nil, err
	}

	// Only gateways have the rule for notARouter, but every host exports its series.
	dropped := map[string]uint64{notARouter: 0}
	for _, c := range chains {
		for _, r := range c.Rules {
			// In weft's tables, a rule with a counter drops or rejects, and its comment gives the reason.
			reason, _ := userdata.GetString(r.UserData, userdata.TypeComment)
			if c.Table.Family != nftables.TableFamilyINet && reason != spoofedSource {
				continue
			}
			for _, e := range r.Exprs {
				if counter, ok := e.(*expr.Counter); ok {
					dropped[reason] += counter.Packets
				}
			}
		}
	}

	tunnel, err := rtnl.FindLink(rtnl.Host, Tunnel)
	if tunnel != nil && tunnel.Attrs().Statistics != nil {
		dropped["tunnel full"] = tunnel.Attrs().Statistics.TxDropped
	}
	return dropped, err
}
