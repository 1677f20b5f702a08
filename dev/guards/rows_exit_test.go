package guards

const anyPacket = "nft.Match{}" // as row.with: a match without a condition

// The promises of an exit node, and the refusals of what would bypass it or the access rules.
var exitGroups = []group{
	{"exit", "host", []row{
		{"private-addresses", "Destinations", "notPublic", "nil", "TestExitLeadsOnlyToPublicAddresses"},
		{"reserved-addresses", "Destinations", "holes = append(…", skip, "TestExitLeadsOnlyToPublicAddresses"},
		{"accepted-sources", "routeRules", `nft.NewRule("no gateway…`,
			`nft.NewRule("", r.matchAddr(nft.Daddr), nft.GoTo("via-gateway"))`, "TestExitNeedsBothHosts"},
		{"exported-sources", "routeRules", `nft.NewRule("", r.matchAddr(nft.Daddr), nft.AddrIn(nft.Saddr, allowed), linkIn(…`,
			`nft.NewRule("", r.matchAddr(nft.Daddr), nft.GoTo("masqueraded"))`, "TestExitNeedsBothHosts"},
		{"only-replies", "withRoutes", "nft.IsReply()", anyPacket, "TestExitAdmitsOnlyReplies"},
		{"uplink-without-exit", "forwardChains", `nft.NewRule("other subnet…`, noRule,
			"TestExitNeverUsesOwnUplink/withdrawn"},
		{"uplink-without-policy-rules", "viaGatewayChain", `nft.NewRule("other subnet…`, `nft.NewRule("", nft.Accept)`,
			"TestExitNeverUsesOwnUplink/no-policy-rules"},
		{"uplink-without-firewall", "acceptedRoutes", "routes = append(routes, route{dst: dst, metric…", skip,
			"TestExitNeverUsesOwnUplink/no-firewall"},
		{"own-address", "withRoutes", `nft.NewRule("no other service…`, noRule, "TestExitNodeIsClosed"},
		{"dns-only-through-exit", "DialThroughExit", "slices.ContainsFunc(routes, isExit)", "true", "TestDialThroughExit"},
		{"other-interfaces", "findExits", "r.Prefix != Internet", "true", "TestExitNodeOpensOnlyItsUplink"},
	}},
	{"bypass", "router/attach", []row{
		{"second-network", "bypasses", `s.outerNetwork != ""`, "false", "TestBypassesAreRefused"},
		{"published-port", "bypasses", "ports != nil", "false", "TestBypassesAreRefused"},
		{"opening-rule", "bypassingPorts", "r.Net.Bits() != 0", "false", "TestBypassesAreRefused"},
		{"before-join", "checkStart", "d.checkSetup(ctx, c, ports)", "error(nil)", "TestRefusalComesBeforeAnAddress"},
	}},
	{"exit-plan", "router/subnetroutes", []row{
		{"no-consent", "exitRefusal", "len(pl.exit.served) == 0", "false", "TestExitNeedsItsOwnConsent"},
		{"unlisted-network", "limitExits", "exit.subnets = prefixes.Common(…", skip, "TestExitServesOnlyListedNetworks"},
		{"allowed-ips", "AddToPeers", "r.Destinations()", "[]netip.Prefix{r.Prefix}",
			"TestExitLeadsOnlyToPublicAddresses"},
		{"mesh-and-lan", "MakePlan", "hostRoute.Except = routePlanner.exitExceptions(…", skip,
			"TestExitLeadsOnlyToPublicAddresses"},
		{"other-routes", "newPlanner", "wider != host.Internet", "true", "TestExitOpensNoOtherRoute"},
		{"full-tunnel", "ClientPrefixes", "r.Prefix == host.Internet", "false", "TestExitGivesClientsAFullTunnel"},
		{"own-bucket", "bucketOf", "prefix == host.Internet", "false", "TestExitIsHiddenFromOlderReleases"},
		{"own-kind", "New", "without(isExit)", "f.entriesToAnnounce", "TestExitIsHiddenFromOlderReleases"},
		{"feature-bit", "withExit", "h.Record.Has(mesh.FeatureExit)", "true", "TestExitIsHiddenFromOlderReleases"},
	}},
}
