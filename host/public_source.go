package host

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// A published port connects to its backend from a mesh address, which servers trust because it is private. So for a
// public client, it uses a source port below the ephemeral range, and the backend's host translates such a connection
// to PublicSource. Containers route that address to their host. The translation follows the filters, so access rules
// see the mesh address.
//
// The translation uses conntrack, which finds the publisher for each reply, and also translates ICMP errors. Private
// clients have other ports, so they never inherit such an entry, nor pay for one.

// PublicSource is the address from which backends see the public clients of published ports. It is unused in the range
// of AS112 (RFC 7534). Common libraries count that range as public, unlike those for documentation or future use.
var PublicSource = netip.AddrFrom4([4]byte{192, 175, 48, 200})

// PublicPrefix has only PublicSource.
var PublicPrefix = netip.PrefixFrom(PublicSource, 32)

// The source ports for public clients are unprivileged, and end where the ephemeral ports of a new namespace begin.
const firstPublicPort, endPublicPorts = 1024, 32768

const setPublishers = "publishers" // Config.Publishers

// noPublicClient is the reason under which Dropped counts the packets for PublicSource that are no replies.
const noPublicClient = "no such public client"

// DialFor opens a TCP connection or a connected UDP socket for a client of a published port. socketType is SOCK_STREAM
// or SOCK_DGRAM. If the client is public, a container or an exposed host sees [PublicSource].
func (n *Namespace) DialFor(
	ctx context.Context, socketType int, public bool, to netip.AddrPort,
) (conn net.Conn, err error) {
	if !public {
		return n.dial(ctx, socketType, 0, to)
	}

	// Even with half of the ports in use, all attempts fail only once in billions of calls.
	const attempts = 32
	for range attempts {
		conn, err = n.dial(ctx, socketType, firstPublicPort+rand.IntN(endPublicPorts-firstPublicPort), to)
		if !errors.Is(err, unix.EADDRINUSE) && !errors.Is(err, unix.EADDRNOTAVAIL) {
			break
		}
	}
	return conn, err
}

// fromPublicPort matches the packets of public clients. It also matches the ICMP errors of a publisher, whose type is
// where the port would be, and which need the same translation.
var fromPublicPort = nft.MatchFor("ip",
	nft.Payload(expr.PayloadBaseTransportHeader, 0, 2, nft.Reg1),
	compareReg1(expr.CmpOpLt, nft.PortBytes(endPublicPorts)),
	nft.Network(nft.Saddr, 4, nft.Reg1), nft.Lookup(setPublishers))

var (
	fromPublicSource = nft.AddrIs(nft.Saddr, PublicSource)
	toPublicSource   = nft.AddrIs(nft.Daddr, PublicSource)
)

// withPublicClients adds the rules for public clients to the main table.
func (c *Config) withPublicClients(inet nft.Table) nft.Table {
	// A reply has got its publisher's address back before these rules see it. All other packets for PublicSource end
	// here, even after the last port has closed. An exposed host's own packets first pass through its namespace.
	const stray = "to-public-source"
	toStray := nft.NewRule("", toPublicSource, notOif(hostLink), nft.GoTo(stray))
	acceptReset := nft.NewRule("reset from a public client", fromPublicSource, nft.L4Proto("tcp"), nft.Accept)
	prependRules(inet.Chains, map[string][]nft.Rule{
		"forward":           {toStray},
		"host-to-other":     {nft.NewRule(noPublicClient, toPublicSource, notOif(hostLink), nft.Drop)},
		"host-to-container": {acceptReset},
	})

	// A server that connects back to its client is refused, as the publisher does for a private one. A segment that is
	// merely outside the window must not end its connection.
	inet.Chains = append(inet.Chains, nft.Chain{Name: stray, Rules: slices.Concat([]nft.Rule{
		nft.NewRule(noPublicClient, notIif(Bridge), nft.Drop),
		nft.NewRule(noPublicClient, nft.CtState(expr.CtStateBitINVALID), nft.Drop),
	}, refuseAsClosed(noPublicClient, toPublicSource))})

	if len(c.Publishers) == 0 {
		return inet
	}

	// The connections of public clients to local containers must not bypass conntrack. Their replies never do, because
	// those go to an address outside the mesh.
	inet.Sets = append(inet.Sets, nft.AddrSet(setPublishers, c.Publishers))
	prependRules(inet.Chains, map[string][]nft.Rule{
		"within-mesh": {nft.NewRule("public client", fromPublicPort, localMayReceive, nft.Accept)},
	})
	return c.withReplySources(inet)
}

// withPublicSource adds the translation to the service table. Unlike the main table, that may need NAT.
func (c *Config) withPublicSource(services nft.Table) nft.Table {
	if len(c.Publishers) == 0 {
		return services
	}

	translate := nft.NATTo(expr.NATTypeSourceNAT, PublicSource)
	services.Sets = append(services.Sets, nft.AddrSet(setPublishers, c.Publishers))
	services.Chains = append(services.Chains, nft.Chain{
		Name:     "public-source",
		NAT:      true,
		Hook:     nftables.ChainHookPostrouting,
		Priority: withinMeshNAT,
		Rules: []nft.Rule{
			// A connection that was opened before this host knew of its publisher must keep its source.
			nft.NewRule("", nft.TCPFlags(nft.FlagSYN, nft.FlagSYN), fromPublicPort, nft.Oif(Bridge), translate),
			nft.NewRule("", nft.L4Proto("udp"), fromPublicPort, nft.Oif(Bridge), translate),
		},
	})
	return services
}

// PublisherIn returns an address in a subnet from which published ports connect, or else the zero Addr.
func (h *Host) PublisherIn(subnet netip.Prefix) netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	if c := h.lastConfig; c != nil {
		if i := slices.IndexFunc(c.Publishers, subnet.Contains); i >= 0 {
			return c.Publishers[i]
		}
	}
	return netip.Addr{}
}

// routePublicSource gives the running containers of c their route to PublicSource, which those of release 0.17.0 lack.
// It must precede the translation. It ignores errors, because Attach follows, and corrects the route or reports them.
func routePublicSource(c Config) {
	for _, l := range c.Containers {
		outer, _ := rtnl.FindLink(rtnl.Host, l.Veth)
		ns, err := netns.Open(l.NetNS)
		if err != nil {
			continue
		}

		// The path may lead to another namespace by now, which then lacks the other end of the pair.
		if outer != nil {
			if _, inner, _ := findPair(ns, outer.Attrs().Alias); inner != nil {
				toHost := route{dst: PublicPrefix, dev: inner.Attrs().Name, via: BridgeAddr}
				_ = applyRoutes(ns.NL, []routeChange{{"add", toHost}})
			}
		}
		ns.Close()
	}
}
