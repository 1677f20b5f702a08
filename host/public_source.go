package host

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// A published port connects to its backend from a mesh address, which servers trust because it is private. So for a
// public client, it uses a source port below the ephemeral range, and the backend's host translates such a connection
// to the same address within VirtualRange. Containers route that range to their host. The translation follows the
// filters, so access rules see the mesh address.
//
// The translation uses conntrack, which tells replies from connections to a virtual IP with the same address, and also
// translates ICMP errors. Private clients have other ports, so they never inherit such an entry, nor pay for one.

// The source ports for public clients are unprivileged, and end where the ephemeral ports of a new namespace begin.
const firstPublicPort, endPublicPorts = 1024, 32768

const setPublishers = "publishers" // Config.Publishers

// DialFor opens a TCP connection or a connected UDP socket for a client of a published port. socketType is SOCK_STREAM
// or SOCK_DGRAM. If the client is public, a container sees a source in [VirtualRange].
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

// withPublicTracking keeps the connections of public clients to local containers from bypassing conntrack. Their
// replies never do, because those go to an address outside the mesh.
func (c *Config) withPublicTracking(inet nft.Table) nft.Table {
	if len(c.Publishers) == 0 {
		return inet
	}
	inet.Sets = append(inet.Sets, nft.AddrSet(setPublishers, c.Publishers))
	prependRules(inet.Chains, map[string][]nft.Rule{
		"within-mesh": {nft.NewRule("public client", fromPublicPort, localMayReceive, nft.Accept)},
	})
	return inet
}

// withPublicSource adds the translation to the service table. Unlike the main table, that may need NAT.
func (c *Config) withPublicSource(services nft.Table) nft.Table {
	if len(c.Publishers) == 0 {
		return services
	}

	toVirtualRange := nft.MatchOf(
		nft.Network(nft.Saddr, 4, nft.Reg1),
		nft.MaskAndXor([]byte{0, 0xff, 0xff, 0xff}, VirtualRange.Addr().AsSlice()),
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: nft.Reg1})
	services.Sets = append(services.Sets, nft.AddrSet(setPublishers, c.Publishers))
	services.Chains = append(services.Chains, nft.Chain{
		Name:     "public-source",
		NAT:      true,
		Hook:     nftables.ChainHookPostrouting,
		Priority: withinMeshNAT,
		Rules: []nft.Rule{
			// A connection that was opened before this host's upgrade must keep its source.
			nft.NewRule("", nft.TCPFlags(nft.FlagSYN, nft.FlagSYN), fromPublicPort, nft.Oif(Bridge), toVirtualRange),
			nft.NewRule("", nft.L4Proto("udp"), fromPublicPort, nft.Oif(Bridge), toVirtualRange),
		},
	})
	return services
}
