package hold

import (
	"log/slog"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"weft/host/internal/nft"
)

// DNS holds the DNS servers on the host's own addresses. The zero value holds none.
type DNS struct{ hold[netip.AddrPort] }

// Set holds exactly these IPv4 servers. It is idempotent, and keeps the slice.
func (d *DNS) Set(log *slog.Logger, servers []netip.AddrPort) error {
	write := func(conn *nftables.Conn, renewal nft.Rule) {
		var rules []nft.Rule
		for _, s := range servers {
			rules = append(rules, silenceRules(s.Addr(), int(s.Port()), int(s.Port()))...)
		}
		queueRawChain(conn, []nft.Rule{renewal}, rules)
	}
	return d.replaceLease(servers, &Lease{leaseScope: dnsScope, log: log, queueRules: write})
}

// Remove deletes the rules, even if a previous router wrote them.
func (d *DNS) Remove() error { return d.removeRules(dnsScope) }

// leaseTable holds the leased rules, in a container's network namespace or in the host's. It has no owner: on the host
// it has no effect while the router runs, and release 0.3.0 could not write to a persistent table.
var leaseTable = &nftables.Table{Family: nftables.TableFamilyIPv4, Name: nft.TableName + "-resolver"}

var dnsScope = leaseScope{"DNS rules", leaseTable, expr.MetaKeyPROTOCOL, nftables.TypeEtherType}

// queueRawChain queues the chain that sees locally sent packets before conntrack does. An existing
// chain is refilled rather than recreated: unregistering a hook takes milliseconds per container.
func queueRawChain(conn *nftables.Conn, rules ...[]nft.Rule) {
	c := nft.Chain{Name: "raw", Hook: nftables.ChainHookOutput, Priority: beforeRaw, Rules: slices.Concat(rules...)}
	conn.AddChain(c.Kernel(leaseTable))
	c.Fill(conn, leaseTable)
}

// silenceRules drop the errors with which the kernel refuses queries to a leased server whose sockets
// are closed. A client then retries after its timeout, instead of failing or asking another server.
// Resets of established connections, whose sequence number is not 0, pass: those clients reconnect.
func silenceRules(server netip.Addr, udpPort, tcpPort int) []nft.Rule {
	const (
		portUnreachable = 3
		quotedPort      = 8 + 20 + 2 // after the ICMP header, the quoted IP header and the source port
	)
	return []nft.Rule{
		nft.NewRule("", leasedAddr(nft.Saddr, server),
			nft.TransportIs(0, []byte{nft.ICMPUnreachable}, "icmp"),
			nft.TransportIs(1, []byte{portUnreachable}, "icmp"),
			nft.TransportIs(quotedPort, nft.PortBytes(udpPort), "icmp"), discard),
		nft.NewRule("", leasedAddr(nft.Saddr, server), nft.Sport("tcp", tcpPort),
			isConnectionRefused(), discard),
	}
}

// leasedAddr matches a server's address while the lease lasts. It omits the check for IPv4, which nft(8)
// cannot list in an IPv4 table.
func leasedAddr(offset uint32, server netip.Addr) nft.Match {
	return nft.MatchOf(
		nft.Network(offset, 4, nft.Reg1), nft.Equal(server.AsSlice()...),
		nft.Meta(expr.MetaKeyPROTOCOL, nft.Reg1), nft.Lookup(leaseSet))
}
