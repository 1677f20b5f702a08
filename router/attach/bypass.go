package attach

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/api/report"
	"weft/api/workload"
	"weft/docker"
	"weft/internal/advice"
	"weft/router/accessrule"
	"weft/router/payload"
)

// Beside the mesh interface, Docker gives a container one on a bridge, which carries its published ports and its
// default route. That traffic is not weft's, so it can bypass what the user has asked of weft. This file has the one
// check for that. driver_refusals.go refuses a new container by it, and warnings_bypass.go reports an existing one.

// setup is what the check needs to know about a container, apart from its access rules.
type setup struct {
	labels   map[string]string
	onDriver bool // it is on a Docker network of weft's driver, so weft is asked before it starts

	// Each of these names one of its networks, or is empty.
	ruledNetwork string // a weft network that has the label weft.allow
	ipv6Network  string // a weft network that was created with --ipv6
	exitNetwork  string // a weft network in --accept-exit
	outerNetwork string // a network of any driver that is not internal

	public []docker.Binding // its ports that are published on other addresses than loopback
	// relayed are those of public whose IPv6 clients docker-proxy relays from a private address, and relayRemedy is
	// what Docker lacks to forward them instead.
	relayed     []docker.Binding
	relayRemedy string
}

// bypass is one result of the check.
type bypass struct {
	report.Notice
	refuses bool // a new container with this setup does not start
}

// bypasses returns the ways in which a container with these rules departs from what the user has asked for.
func (s setup) bypasses(access Access, domain string) (found []bypass) {
	add := func(code report.NoticeCode, refuses bool, message, hint string) {
		found = append(found, bypass{report.Notice{Code: code, Message: message, Hint: hint}, refuses})
	}

	if s.ruledNetwork != "" && !access.Restricted() {
		add(report.NoticeRulesBypassed, true,
			"the label weft.allow of the network "+s.ruledNetwork+" would leave this container open",
			"give the label to the container, or create the network without it")
	}

	// Rules of another origin are a placeholder that the user has not written.
	isWritten := access.From == AccessLabel || access.From == AccessFlag
	if ports := s.bypassingPorts(access.Rules, domain); isWritten && ports != nil {
		hint := "remove that -p or `ports` entry, or bind it to 127.0.0.1; or, if anyone may connect, add published:" +
			ports[0] + " to the label weft.allow"
		if access.From == AccessFlag {
			hint += fmt.Sprintf(", which replaces these rules from --allow: %.200q", access.Rules)
		}
		add(report.NoticeRulesBypassed, s.onDriver,
			"its published port "+listExamples(ports)+" bypasses its access rules", hint)
	}

	// Without --ipv6 on its network, the user has not asked for what a bridge with IPv6 would do.
	if s.relayed != nil {
		add(report.NoticeIPv6ClientsHidden, s.ipv6Network != "",
			"IPv6 clients of its published port "+listExamples(portNames(s.relayed))+" appear with a private source "+
				"address, so a server that trusts private addresses, such as a mail relay, is open to them",
			"publish on IPv4 only, as in -p 0.0.0.0:HOSTPORT:PORT, or "+s.relayRemedy+
				": see docs/ipv6.md#published-ports")
	}

	if s.exitNetwork != "" && s.outerNetwork != "" && !s.mayBypassExit() {
		add(report.NoticeExitBypassed, true,
			"the network "+s.outerNetwork+" is not internal, so its internet traffic would bypass the exit node of "+
				s.exitNetwork,
			"connect it only to internal networks, on which Docker ignores -p; or, if it need not use the exit node, "+
				"label it weft.exit=bypass: see docs/exit-node.md#published-ports-and-the-exit")
	}
	return found
}

func (s setup) mayBypassExit() bool { return s.labels[workload.LabelExit] == workload.ExitBypass }

// bypassingPorts returns the public ports that no rule opens to the source "published" or "*".
func (s setup) bypassingPorts(rulesText, domain string) []string {
	if s.public == nil {
		return nil
	}

	// Malformed rules open nothing.
	rules, _ := accessrule.Parse(rulesText, domain)
	rules = slices.DeleteFunc(rules, func(r accessrule.Rule) bool {
		return r.Name != accessrule.Published && r.Net.Bits() != 0
	})
	return portNames(slices.DeleteFunc(slices.Clone(s.public), func(b docker.Binding) bool {
		return slices.ContainsFunc(rules, func(r accessrule.Rule) bool { return r.Contains(b.Proto, b.Port) })
	}))
}

func portNames(bindings []docker.Binding) (names []string) {
	for _, b := range bindings {
		names = append(names, b.String())
	}
	return slices.Compact(names)
}

// addNetwork adds a weft network to a setup.
func (m *Manager) addNetwork(s *setup, n networkRecord) {
	s.onDriver = true
	if n.HasRules {
		s.ruledNetwork = n.Name
	}
	if n.IPv6 {
		s.ipv6Network = n.Name
	}
	if m.opts.UsesExit != nil && m.opts.UsesExit(payload.Network{Name: n.Name, Subnet: n.Subnet}) {
		s.exitNetwork = n.Name
	}
	if !n.Internal {
		s.outerNetwork = n.Name
	}
}

// readSetup returns the setup of a Docker container with these endpoints. It does not block while the container starts.
func (m *Manager) readSetup(
	ctx context.Context, labels map[string]string, endpoints []docker.Endpoint, requested []docker.Binding,
) (setup, error) {
	// A network's settings never change, so Docker need not repeat those that it has listed to this router. Only the ID
	// proves that it is the same network.
	s := setup{labels: labels}
	hasSynced := m.driver.hasSynced.Load()
	var unknown []string
	for _, e := range endpoints {
		if record := m.store.network(e.NetworkID); hasSynced && record.Name != "" {
			m.addNetwork(&s, record)
		} else {
			unknown = append(unknown, e.Network)
		}
	}
	if len(unknown)+len(requested) == 0 {
		return s, nil
	}

	all, err := m.listNetworks(ctx, unknown)
	var bridges []docker.NetworkConfig
	for _, name := range unknown {
		switch n := findNetwork(all, name); {
		case n.Driver == Driver:
			m.addNetwork(&s, m.store.network(n.ID).updatedFrom(n))
		case n.Internal, n.Driver == "", n.Driver == "null":
		case n.Driver == "bridge":
			s.outerNetwork, bridges = n.Name, append(bridges, n)
		default:
			s.outerNetwork = n.Name
		}
	}

	// Docker ignores -p if all networks are internal.
	if s.outerNetwork == "" {
		return s, err
	}
	// If docker_gwbridge does not exist yet, Docker creates it without options.
	if bridges == nil {
		bridges = append(bridges, findNetwork(all, gatewayBridge))
	}
	s.addPorts(requested, bridges)

	// Only a dual-stack container is expected to see IPv6 clients.
	if s.relayed != nil && (s.ipv6Network != "" || m.opts.IPv6.Default) {
		s.relayRemedy = m.relayRemedy(ctx, bridges)
	}
	if s.relayRemedy == "" {
		s.relayed = nil
	}
	return s, err
}

// listNetworks returns at least docker_gwbridge and the networks with these names, as far as they exist.
func (m *Manager) listNetworks(ctx context.Context, names []string) ([]docker.NetworkConfig, error) {
	found, err := m.opts.Docker.NetworksNamed(ctx, append(slices.Clip(names), gatewayBridge))
	// The user may have given the prefix of an ID instead of a name.
	if slices.ContainsFunc(names, func(name string) bool { return findNetwork(found, name).Name != name }) {
		return m.opts.Docker.NetworkConfigs(ctx, "")
	}
	return found, err
}

// findNetwork returns the network with that name, or else with that prefix of its ID, or else the zero value.
func findNetwork(all []docker.NetworkConfig, name string) (found docker.NetworkConfig) {
	for _, n := range all {
		if n.Name == name {
			return n
		}
		if strings.HasPrefix(n.ID, name) {
			found = n
		}
	}
	return found
}

// addPorts sets public, and sets relayed to those that are published on IPv6. Which of several bridges publishes them
// depends on Docker's version and on the address family, so each counts.
func (s *setup) addPorts(requested []docker.Binding, bridges []docker.NetworkConfig) {
	for _, b := range requested {
		for _, bridge := range bridges {
			// A missing option leaves the address invalid.
			byDefault, _ := netip.ParseAddr(bridge.Options["com.docker.network.bridge.host_binding_ipv4"])
			// Only as a default does 0.0.0.0 include IPv6.
			if !byDefault.IsValid() || byDefault.IsUnspecified() {
				byDefault = netip.IPv6Unspecified()
			}

			addr := cmp.Or(b.HostIP, byDefault).Unmap()
			if addr.IsLoopback() {
				continue
			}
			s.public = append(s.public, b)
			if addr.Is6() {
				s.relayed = append(s.relayed, b)
			}
		}
	}
}

// relayRemedy returns what Docker lacks to forward IPv6 clients to a container on these bridges. It returns "" if
// Docker does forward them, or if it has no docker-proxy to relay them instead.
func (m *Manager) relayRemedy(ctx context.Context, bridges []docker.NetworkConfig) string {
	// Docker before 29.5 reveals only by the hairpin mode of its containers that it has no proxy.
	if hairpin, _ := m.opts.Host.IsHairpinBridge(gatewayBridge); hairpin || m.opts.Docker.LacksProxy(ctx) {
		return ""
	}

	var missing []string
	if nat, err := m.opts.Host.DockerHasIPv6NAT(); err == nil && !nat {
		missing = append(missing, `set "ip6tables": true in /etc/docker/daemon.json `+
			`(before Docker 27, also "experimental": true) and `+advice.RestartDocker)
	}
	if !slices.ContainsFunc(bridges, func(n docker.NetworkConfig) bool { return n.IPv6 }) {
		missing = append(missing, "enable IPv6 on "+cmp.Or(bridges[0].Name, gatewayBridge))
	}
	return strings.Join(missing, ", then ")
}
