package hold

import (
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"weft/host/internal/nft"
	"weft/host/netns"
)

const (
	// Mark is on the router's own packets: queries for Docker's resolver, and lease renewals.
	Mark = 0x77656674
	// beforeDocker is just before Docker's nat chains.
	beforeDocker = -101
)

// DockerResolver is the address of Docker's embedded DNS server in containers on user-defined networks. Docker
// redirects it to a random port in the container's nat table.
var DockerResolver = netip.MustParseAddrPort("127.0.0.11:53")

// Redirect describes the rules that send a container's queries for Docker's resolver to the router's sockets in its
// network namespace.
type Redirect struct {
	Log     *slog.Logger
	UDP     *net.UDPConn // also sends the renewals
	TCP     *net.TCPListener
	Timeout time.Duration // of the lease
	NoZones bool          // the kernel lacks CONFIG_NF_CONNTRACK_ZONES
}

// Start writes the rules in place of a previous router's. If the kernel has no conntrack zones and NoZones is false,
// the error matches unix.EOPNOTSUPP.
func (r Redirect) Start(s *netns.Sandbox) (*Lease, error) {
	rules := &interceptRules{
		udpPort: r.UDP.LocalAddr().(*net.UDPAddr).Port,
		tcpPort: r.TCP.Addr().(*net.TCPAddr).Port,
		noZones: r.NoZones,
	}
	lease := &Lease{
		leaseScope:    dnsScope,
		log:           r.Log,
		renewalSocket: r.UDP,
		timeout:       r.Timeout,
		queueRules:    rules.queueRules,
	}
	if err := lease.start(nftables.WithNetNSFd(s.FD())); err != nil {
		return nil, err
	}
	return lease, nil
}

// RemoveRedirect deletes the rules that a router has left in a container, if there are any.
func RemoveRedirect(s *netns.Sandbox) error {
	return dnsScope.deleteTable(nft.NewConn(nftables.WithNetNSFd(s.FD())))
}

// interceptRules redirect queries for Docker's resolver to the router's ports while the lease lasts.
//
// Conntrack decides NAT once per flow, which would pin a client that keeps its socket to a previous
// router's port, or to Docker's resolver. Redirected flows are therefore tracked in a conntrack zone
// numbered after the port: a flow starts afresh whenever the port changes or the lease starts or ends.
// Stateless port rewriting is no alternative, since recent kernels refuse it in user namespaces.
type interceptRules struct {
	udpPort, tcpPort int
	noZones          bool // the kernel lacks CONFIG_NF_CONNTRACK_ZONES
}

// queueRules queues the container's two chains. The first assigns queries and replies to their conntrack zone, and the
// second redirects the queries to the router's ports. renewal is the lease's own rule.
func (r *interceptRules) queueRules(conn *nftables.Conn, renewal nft.Rule) {
	// Earlier releases leave this table behind when they crash on Linux before 5.12. Adding it first keeps the deletion
	// from failing if it does not exist.
	conn.DelTable(conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: nft.TableName + "-dns"}))

	server, port := DockerResolver.Addr(), int(DockerResolver.Port())
	toServer := nft.MatchOf(nft.Network(nft.Daddr, 4, nft.Reg1), nft.Equal(server.AsSlice()...))
	// The router's own queries must reach Docker's resolver.
	skipRouter := nft.NewRule("", fromRouter, nft.Accept)
	zoneRules, natRules := []nft.Rule{skipRouter}, []nft.Rule{skipRouter}
	for _, to := range []struct {
		proto string
		port  int
	}{{"udp", r.udpPort}, {"tcp", r.tcpPort}} {
		isRedirected := leasedAddr(nft.Daddr, server)
		if !r.noZones {
			zoneRules = append(zoneRules,
				nft.NewRule("", leasedAddr(nft.Daddr, server), nft.Dport(to.proto, port), setZone(to.port)),
				nft.NewRule("", leasedAddr(nft.Saddr, server), nft.Sport(to.proto, to.port), setZone(to.port)))
			// NAT matches the zone rather than the lease, which may have changed since the zone was set.
			isRedirected = inZone(to.port)
		}
		natRules = append(natRules,
			nft.NewRule("", toServer, isRedirected, nft.Dport(to.proto, port), nft.DNATToPort(server, to.port)))
	}

	queueRawChain(conn, []nft.Rule{renewal}, silenceRules(server, r.udpPort, r.tcpPort), zoneRules)
	natChain := conn.AddChain(&nftables.Chain{
		Table:    leaseTable,
		Name:     "output",
		Type:     nftables.ChainTypeNAT,
		Hooknum:  nftables.ChainHookOutput,
		Priority: nftables.ChainPriorityRef(beforeDocker),
	})
	nft.Chain{Name: natChain.Name, Rules: natRules}.Fill(conn, leaseTable)
}

func zoneBytes(zone int) []byte { return binary.NativeEndian.AppendUint16(nil, uint16(zone)) }

func setZone(zone int) nft.Match {
	return nft.MatchOf(
		nft.Constant(zoneBytes(zone)),
		&expr.Ct{Key: expr.CtKeyZONE, Register: nft.Reg1, SourceRegister: true})
}

func inZone(zone int) nft.Match {
	return nft.MatchOf(&expr.Ct{Key: expr.CtKeyZONE, Register: nft.Reg1}, nft.Equal(zoneBytes(zone)...))
}
