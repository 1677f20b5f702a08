package host

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Node configures node mode, which orchestrators need: the host and its containers reach each other, containers
// reach other networks through the host, and other programs, such as kube-proxy, may translate addresses to those
// of containers. All of it is kernel state, so it keeps working without the router.
type Node struct {
	Enabled bool
	// Addr is the host's own address, with its subnet's length. Peers accept only sources from the host's part of
	// the range, so the host reaches no other host's containers while it is invalid.
	Addr netip.Prefix
}

var loopback = netip.MustParsePrefix("127.0.0.0/8")

// dockerLinks starts the names of docker0 and docker_gwbridge.
const dockerLinks = "docker"

// addrs returns the node's address as the bridge and the tunnel have it. Masquerading takes the source from the
// outgoing interface, so both need it. The bridge also keeps it while the tunnel is missing.
func (n Node) addrs() []wantedAddr {
	if !n.Addr.IsValid() {
		return nil
	}
	return []wantedAddr{{netip.PrefixFrom(n.Addr.Addr(), 32), netlink.SCOPE_UNIVERSE, unix.IFA_F_NOPREFIXROUTE}}
}

// sysctls returns the settings that node mode needs: replies to containers may arrive on any interface. They stay
// when node mode ends, because other programs may have come to rely on them.
func (n Node) sysctls() []string {
	if !n.Enabled {
		return nil
	}
	return []string{"ipv4/conf/all/forwarding 1"} // net.ipv4.ip_forward
}

// rules returns rs in node mode, and otherwise none.
func (n Node) rules(rs ...rule) []rule {
	if !n.Enabled {
		return nil
	}
	return rs
}

// addrRules is like rules, for rules about the node's address and its subnet.
func (n Node) addrRules(rs func(own netip.Addr, subnet netip.Prefix) []rule) []rule {
	if !n.Addr.IsValid() {
		return nil
	}
	return rs(n.Addr.Addr(), n.Addr.Masked())
}

// forward returns the first rules of the forward chain. They match only packets with exactly one end outside the
// mesh, so traffic between containers is always checked for its subnet, even after translation.
func (n Node) forward() []rule {
	return n.rules(
		newRule("", iif(Bridge), notOif(Bridge), notOif(Tunnel), addrNotIn(daddr, setMesh), goTo("node-egress")),
		newRule("", iif(Tunnel), notOif(Bridge), notOif(Tunnel), addrNotIn(daddr, setMesh),
			translated(), isReply(), accept),
		newRule("", oif(Bridge), notIif(Bridge), notIif(Tunnel), addrNotIn(saddr, setMesh), jump("node-ingress")),
		newRule("", oif(Tunnel), notIif(Bridge), notIif(Tunnel), addrNotIn(saddr, setMesh), jump("node-ingress")),
	)
}

// fromTunnel returns the rules that let the node translate a connection from one host to a container on another, as
// for a NodePort at its mesh address. Subnets stay isolated, because each of those hosts checks that the node's
// address is in its container's subnet.
func (n Node) fromTunnel() []rule {
	return n.addrRules(func(_ netip.Addr, subnet netip.Prefix) []rule {
		return []rule{newRule("NodePort from the mesh",
			oif(Tunnel), translated(), addrWithin(saddr, subnet), addrWithin(daddr, subnet), goTo("to-tunnel"))}
	})
}

// input returns the rules that admit containers to the host's services, subject to the host's own firewall.
func (n Node) input() []rule {
	return append(n.rules(
		// kube-proxy and portmap enable route_localnet, which would expose services that listen on loopback.
		newRule("no other service of the host", iif(Bridge), addrWithin(daddr, loopback),
			ctState(expr.CtStateBitNEW|expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED), drop),
		newRule("node", iif(Bridge), accept),
	), n.addrRules(func(own netip.Addr, subnet netip.Prefix) []rule {
		return []rule{
			newRule("node", iif(Tunnel), addrWithin(saddr, subnet), addrIs(daddr, own), accept),
			newRule("node, after SNAT", iif(Tunnel), addrWithin(saddr, subnet), established(), accept),
		}
	})...)
}

// nodeOutput returns the rules that let all of a node's processes reach containers.
func (c *Config) nodeOutput() []rule {
	local := c.Node.rules(append(c.catalogOutput(), newRule("node", oif(Bridge), accept))...)
	return append(local, c.Node.addrRules(func(_ netip.Addr, subnet netip.Prefix) []rule {
		to, unused := addrWithin(daddr, subnet), []match{oif(Tunnel), addrIn(daddr, setPart)}
		if len(c.Clients.Addrs) > 0 {
			unused = append(unused, addrNotIn(daddr, setClients))
		}
		return []rule{
			newRule("a tunnel in itself", oif(Tunnel), dport("udp", c.ListenPort), drop),
			// The receiver may be in a more specific subnet, which the node's address is not in.
			newRule("no container has it", oif(Tunnel), to, icmpIs(unreachable), fromQuoted(), accept),
			newRule("no container has it", append(unused, refuse)...),
			newRule("node", oif(Tunnel), to, accept),
		}
	})...)
}

// chains returns the chains that exist only in node mode.
func (n Node) chains() []chain {
	if !n.Enabled {
		return nil
	}
	return []chain{
		{name: "node-egress", rules: []rule{
			newRule("", established(), accept),
			newRule("invalid, so not masqueraded", ctState(expr.CtStateBitINVALID), drop),
			newRule("", translated(), accept),
			// Containers of all subnets have a second interface there.
			newRule("other subnet, spoofed or to outside", oifPrefix(dockerLinks), drop),
			newRule("", accept),
		}},
		{name: "node-ingress", rules: []rule{
			newRule("", oif(Tunnel), clampMSS()),
			newRule("", established(), accept),
			newRule("NodePort, hostPort", translated(), accept),
		}},
		{
			name:     "node-nat",
			nat:      true,
			hook:     nftables.ChainHookPostrouting,
			priority: *nftables.ChainPriorityNATSource + 10, // other programs' rules come first
			rules: append([]rule{
				newRule("egress",
					notOif(Bridge), addrNotIn(daddr, setMesh), pairIn(saddr, saddr, setLocal), masquerade),
			}, n.addrRules(func(own netip.Addr, _ netip.Prefix) []rule {
				const comment = "peers accept no other source"
				asNode := natTo(expr.NATTypeSourceNAT, own)
				return []rule{
					newRule(comment, oif(Tunnel), addrNotIn(saddr, setMesh), asNode),
					newRule(comment, iif(Tunnel), oif(Tunnel), translated(), addrNotIn(saddr, setPart), asNode),
				}
			})...),
		},
		// Stop removes the host's routes to the mesh, but kube-proxy still translates to its addresses. The output
		// hook cannot catch that: it reports the interface that was chosen before translation.
		{
			name:     "node-postrouting",
			hook:     nftables.ChainHookPostrouting,
			priority: beforeFilter,
			rules: n.addrRules(func(_ netip.Addr, subnet netip.Prefix) []rule {
				return []rule{
					newRule("", oifPrefix(namePrefix), accept),
					newRule(toMesh, notOif("lo"), addrWithin(daddr, subnet), addrNotIn(daddr, setOwn), drop),
				}
			}),
		},
	}
}

func notIif(name string) match {
	return match{nil, []expr.Any{meta(expr.MetaKeyIIFNAME, reg1), notEqual(ifname(name)...)}}
}

func notOif(name string) match {
	return match{nil, []expr.Any{meta(expr.MetaKeyOIFNAME, reg1), notEqual(ifname(name)...)}}
}
