package foreign

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
)

// firewalldExitObstacles returns an obstacle if firewalld is certain to drop all that an exit node forwards. A zone
// other than trusted can admit the mesh, but forwards to the uplink's zone only with a policy.
func firewalldExitObstacles(m Mesh) ([]Obstacle, error) {
	internet := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if !slices.Contains(m.Routes, internet) || len(m.Exits) == 0 {
		return nil, nil
	}

	// There is no obstacle if any of the exits may be open.
	table := newNFTTable(nft.NewConn(), &nftables.Table{Family: nftables.TableFamilyINet, Name: "firewalld"})
	for _, exit := range m.Exits {
		p := m.routePacket(internet, exit)
		// Only untranslated connections are traced, because firewalld accepts all translated ones.
		p.keepsDest = true
		if table.tracerFor(p).droppedIn("filter_FORWARD", false) == "" {
			return nil, table.readErr
		}
	}

	// The administrator has chosen the zone, and a move to trusted would discard its restrictions.
	return []Obstacle{{
		What:    "firewalld",
		Command: "firewall-cmd --get-active-zones",
		Manual:  "the exit node needs a policy that forwards from the zone of " + linkname.Tunnel + " to the uplink's",
	}}, table.readErr
}
