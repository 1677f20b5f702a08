package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
	"weft/internal/ipnet"
	"weft/internal/prefixes"
)

// weft's routes are in the main table and in two tables of its own. Policy rules (ip rule) give those precedence
// over the main table and over VPN tables, so that a VPN cannot capture mesh traffic. The main table is the
// fallback: some kernels lack policy routing, and systemd-networkd deletes foreign rules when it starts.
const (
	localTable = 87 // routes to local containers, and IPv6 routes to other hosts
	meshTable  = 88 // routes to the mesh and unreachable routes, for containers only

	// rulePriority and the next one are after the local table (0) and before the rules of VPNs: Tailscale uses 5210,
	// and wg-quick 32764 if it starts first. See moveAheadOfOthers for one that starts later.
	rulePriority = 87
	// minRulePriority leaves room before weft's rules. Rules that the kernel has to put at 0 end up in reverse order.
	minRulePriority = 10
)

// assignTables assigns each route to its table, and copies most to the main table so that the host's own traffic to
// the mesh cannot leave unencrypted by the default route. It does not copy routes within the host's other
// networks, because a container may have the address of the host's gateway.
func assignTables(routes []route, ownNetworks []netip.Prefix) []route {
	var out []route
	for _, r := range routes {
		containsRoute := func(p netip.Prefix) bool { return prefixes.Contains(p, r.dst) }
		if !slices.ContainsFunc(ownNetworks, containsRoute) {
			out = append(out, r)
		}
		out = append(out, r.inOwnTable())
	}
	return out
}

// inOwnTable returns r in localTable or meshTable, whichever it belongs in.
func (r route) inOwnTable() route {
	r.table = meshTable
	if r.dev == Bridge || r.blackhole || r.dst.Addr().Is6() {
		r.table = localTable
	}
	return r
}

// withPathMTURoutes adds the routes for paths with a lower MTU. They apply only to containers, because in the main
// table they would override an overlapping network of the host. A node sends to other hosts itself, so it has them in
// the main table too, unless it has such a network.
func (c *Config) withPathMTURoutes(routes []route) []route {
	if c.Node.Enabled && len(c.ownNetworks) == 0 {
		routes = c.withPathMTURoutesIn(0, routes)
	}
	return c.withPathMTURoutesIn(meshTable, routes)
}

// withPathMTURoutesIn adds the routes of c.PathMTUs to one table, each in place of a tunnel route with the same prefix.
func (c *Config) withPathMTURoutesIn(table int, routes []route) []route {
	tunnelRouteIndex := make(map[netip.Prefix]int, len(routes))
	for i, r := range routes {
		if r.table == table && r.dev == Tunnel && r.dst.Addr().Is4() {
			tunnelRouteIndex[r.dst] = i
		}
	}

	for _, n := range c.PathMTUs {
		r := route{dst: n.Prefix, dev: Tunnel, linkScope: true, mtu: n.MTU, table: table}
		if i, ok := tunnelRouteIndex[n.Prefix]; ok {
			routes[i] = r
		} else if len(tunnelRouteIndex) > 0 { // the tunnel is up
			routes = append(routes, r)
		}
	}
	return routes
}

// ipRules returns the desired policy routing rules, which make mesh traffic use weft's two routing tables before the
// main one. servers are the DNS server's addresses.
func (h *Host) ipRules(servers []netip.AddrPort) []netlink.Rule {
	// The other rules are copies of this one, which by itself would send all IPv4 to the table of local containers.
	toLocalTable := *netlink.NewRule()
	toLocalTable.Family, toLocalTable.Priority = netlink.FAMILY_V4, rulePriority
	toLocalTable.Table, toLocalTable.Protocol = localTable, routeProtocol

	// All IPv6 traffic, and IPv4 from the bridge or the tunnel, tries that table first. Packets from containers then
	// try the table with the routes to other hosts.
	ipv6, fromBridge, fromTunnel, toMeshTable := toLocalTable, toLocalTable, toLocalTable, toLocalTable
	ipv6.Family = netlink.FAMILY_V6
	fromBridge.IifName, fromTunnel.IifName = Bridge, Tunnel
	toMeshTable.Priority, toMeshTable.Table, toMeshTable.IifName = rulePriority+1, meshTable, Bridge
	rules := []netlink.Rule{ipv6, fromBridge, fromTunnel, toMeshTable}
	// Two kinds of packet need a rule whatever their interface: the resets for a virtual IP without backends, and
	// those that the firewall has marked.
	rules = slices.Concat(rules, h.ipRulesForResets(toLocalTable), ipRulesForMark(toLocalTable))

	// The host's own replies to containers need the table too, and are recognized by their source address.
	replySources := []netip.Addr{BridgeAddr, PublicSource}
	for _, s := range servers {
		if a := s.Addr().Unmap(); a.Is4() && !slices.Contains(replySources, a) {
			replySources = append(replySources, a)
		}
	}
	for _, a := range replySources {
		toLocalTable.Src = ipnet.From(netip.PrefixFrom(a, 32))
		rules = append(rules, toLocalTable)
	}
	return rules
}

// moveAheadOfOthers moves the rules in want before those of other programs, as far as minRulePriority allows. The
// kernel puts a rule without a priority, such as wg-quick's, before the first existing one, and thus before weft's.
// Overtaking takes nothing from the other program, because weft's tables have only the mesh's prefixes and accepted
// routes.
func moveAheadOfOthers(want, have []netlink.Rule) []netlink.Rule {
	const priorities = 2   // how many consecutive ones weft uses
	shift := map[int]int{} // by family
	// Find the shift, zero or negative, that puts weft's rules before the first other rule that leaves enough room.
	for _, r := range have {
		if r.Protocol != routeProtocol && r.Table != unix.RT_TABLE_LOCAL && r.Priority-priorities >= minRulePriority {
			shift[r.Family] = min(shift[r.Family], r.Priority-priorities-rulePriority)
		}
	}
	for i, r := range want {
		want[i].Priority += shift[r.Family]
	}
	return want
}

// setIPRules makes weft's policy routing rules match want. have lists all rules of the host; weft's are those with its
// protocol number.
func setIPRules(have, want []netlink.Rule) error {
	have = slices.DeleteFunc(slices.Clone(have), func(r netlink.Rule) bool { return r.Protocol != routeProtocol })
	contains := func(rs []netlink.Rule, a netlink.Rule) bool {
		return slices.ContainsFunc(rs, func(b netlink.Rule) bool {
			return a.Family == b.Family && a.Priority == b.Priority && a.Table == b.Table && a.IifName == b.IifName &&
				rtnl.PrefixOf(a.Src) == rtnl.PrefixOf(b.Src)
		})
	}

	// Add before deleting, so that no packet misses its table while a rule changes its priority.
	var errs []error
	for _, r := range want {
		if !contains(have, r) {
			if err := netlink.RuleAdd(&r); err != nil {
				errs = append(errs, fmt.Errorf("add policy rule %d for table %d: %w", r.Priority, r.Table, err))
			}
		}
	}

	for _, r := range have {
		if !contains(want, r) {
			if err := netlink.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
				errs = append(errs, fmt.Errorf("delete policy rule %d for table %d: %w", r.Priority, r.Table, err))
			}
		}
	}
	return errors.Join(errs...)
}

// setHostRoutes reconciles weft's routes in all tables, and its policy rules. It adds routes first, then rules,
// and deletes old routes last, so that every packet has a route throughout.
func (h *Host) setHostRoutes(want []route, servers []netip.AddrPort, scope routeScope) error {
	rules, err := rtnl.ListRules(netlink.FAMILY_V4, netlink.FAMILY_V6)
	if err != nil {
		return err
	}
	have, err := listRoutes(rtnl.Host)
	if err != nil {
		return err
	}

	// A kernel with policy routing has default rules, so the list is not empty there.
	h.onlyMainTable = len(rules) == 0
	plan := planRoutes(have, h.supportedRoutes(want))
	firstDelete := slices.IndexFunc(plan, func(c routeChange) bool { return c.verb == "delete" })
	if firstDelete < 0 {
		firstDelete = len(plan)
	}

	errs := []error{applyRoutes(rtnl.Host, plan[:firstDelete])}
	if scope == allRoutes {
		// Without any route, as for Remove, no rule is wanted either.
		var wantRules []netlink.Rule
		if !h.onlyMainTable && len(want) > 0 {
			wantRules = h.ipRules(servers)
			// An exposed host needs the rule too, or the exposure would capture packets for absent containers.
			if servesClients(want) || h.isExposed() {
				wantRules = append(wantRules, clientIPRule())
			}
		}
		errs = append(errs,
			setIPRules(rules, moveAheadOfOthers(wantRules, rules)),
			applyRoutes(rtnl.Host, plan[firstDelete:]))
	}
	return errors.Join(errs...)
}

// supportedRoutes leaves out routes for tables that the kernel does not have.
func (h *Host) supportedRoutes(routes []route) []route {
	if h.onlyMainTable {
		routes = slices.DeleteFunc(routes, func(r route) bool { return r.table != 0 })
	}
	return routes
}

// withdrawMainRoutes removes weft's IPv4 routes to the mesh from the main table, and keeps them in the containers'
// tables. The routes to local containers stay, and with keepUnreachable the unreachable routes too.
func (h *Host) withdrawMainRoutes(keepUnreachable bool) error {
	have, err := listRoutes(rtnl.Host)
	if err != nil || len(have) == 0 {
		return err
	}

	var want []route
	for _, r := range have {
		if r.table != 0 || r.dev == Bridge || r.dst.Addr().Is6() || (keepUnreachable && r.blocksHost()) {
			want = append(want, r)
		}

		// An older release may have had its routes in the main table only.
		if own := r.inOwnTable(); r.table == 0 && !slices.Contains(have, own) {
			want = append(want, own)
		}
	}
	return h.setHostRoutes(want, nil, allRoutes)
}

// blocksHost reports whether r makes an IPv4 prefix unreachable for the host's own programs.
func (r route) blocksHost() bool {
	return r.table == 0 && r.metric == unreachableMetric && r.dst.Addr().Is4()
}

// HasUnreachableRoutes reports whether weft's routes keep the host's own programs from routing the mesh's range
// elsewhere. It returns false if it cannot read the routes.
func HasUnreachableRoutes() bool {
	routes, _ := listRoutes(rtnl.Host)
	return slices.ContainsFunc(routes, route.blocksHost)
}
