package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/host/internal/rtnl"
	"weft/host/probe"
)

// EndFlows ends flows through virtual IPs. UDP flows and unanswered TCP connection attempts whose backend is stale
// pick another backend with their next packet. Open TCP connections whose backend is gone are reset. It may be called
// concurrently with any method.
func (h *Host) EndFlows(stale, gone func(virtual, backend netip.Addr) bool) error {
	var toReset []connection
	err := deleteFlows(unix.AF_INET, func(f flow) bool {
		virtual, backend := f.original.server.Addr(), f.translated.server.Addr()
		switch {
		case !VirtualRange.Contains(virtual):
			return false
		case f.protocol == unix.IPPROTO_UDP || f.tcpState == nl.TCP_CONNTRACK_SYN_SENT:
			return stale(virtual, backend)
		case f.isOpen() && gone(virtual, backend):
			toReset = append(toReset, f.original)
			return true
		}
		return false
	})
	return errors.Join(err, resetClients(toReset))
}

// closedTimeout is the kernel's default for nf_conntrack_tcp_timeout_close.
const closedTimeout = 10 * time.Second

// resetClients resets the clients' ends of connections whose conntrack entries have been deleted.
//
// A reset needs a sequence number that only the client knows. So each connection gets an entry without NAT, which
// leads the client's next segment to refuseUnserved. A client that is only waiting is made to send one: it must
// acknowledge a segment outside its window (RFC 9293, 3.10.7.4).
func resetClients(conns []connection) error {
	if len(conns) == 0 {
		return nil
	}

	// The segments are sent through a packet socket on the bridge, so they need each client's MAC.
	bridge, err := probe.OpenTap(Bridge, 0)
	if err != nil {
		return err
	}
	defer bridge.Close()

	neighbours, err := rtnl.Dump(func() ([]netlink.Neigh, error) {
		return netlink.NeighList(bridge.Index, unix.AF_INET)
	})
	if err != nil {
		return fmt.Errorf("list neighbours on %s: %w", Bridge, err)
	}
	macs := map[netip.Addr]net.HardwareAddr{}
	for _, n := range neighbours {
		macs[addrOf(n.IP).Unmap()] = n.HardwareAddr
	}

	var firstErr error
	for _, c := range conns {
		mac := macs[c.client.Addr()]
		// Without a neighbour entry, the client is gone too.
		if mac == nil {
			continue
		}

		ack := probe.Segment{From: c.server, To: c.client, Flags: nft.FlagACK}
		// Send two acknowledgements in the server's name. No window contains both sequence numbers, so the client
		// answers at least one.
		err := errors.Join(c.createEntry(nl.TCP_CONNTRACK_CLOSE, closedTimeout),
			bridge.Send(mac, ack, 0), bridge.Send(mac, ack, 1<<31))
		if firstErr == nil && err != nil {
			firstErr = fmt.Errorf("reset the connection from %v to %v: %w", c.client, c.server, err)
		}
	}
	return firstErr
}

// invalidSegmentChains keep a segment outside the window from ending a connection through a virtual IP. Its receiver
// would ignore it, but conntrack marks it invalid and does not translate it, so it provokes a valid reset.
//
// Dropping every invalid segment would harm direct connections that were opened before their address was tracked.
func invalidSegmentChains() []nft.Chain {
	const comment = "invalid TCP segment"
	return []nft.Chain{
		// This chain follows conntrack, and sends the invalid packets of containers to the next one.
		{
			Name:     "segments",
			Hook:     nftables.ChainHookPrerouting,
			Priority: *nftables.ChainPriorityMangle,
			Rules: []nft.Rule{
				nft.NewRule("", nft.CtState(expr.CtStateBitINVALID), nft.Iif(Bridge), nft.GoTo("invalid")),
			},
		},
		{
			Name: "invalid",
			Rules: []nft.Rule{
				// The first rule drops a client's segment. A FIN passes, because it is also invalid if its connection
				// has no entry, and then the client needs the reset.
				nft.NewRule(comment, nft.AddrWithin(nft.Daddr, VirtualRange), nft.TCPFlags(nft.FlagFIN, 0), nft.Drop),
				// The second drops the client's reset for a reply that has kept the replica's address. An abort would
				// also have ACK set.
				nft.NewRule(comment, nft.TCPFlags(nft.FlagRST|nft.FlagACK, nft.FlagRST), nft.Drop),
				// The third drops the reply of a replica that has connected to itself. A node would answer it with a
				// reset.
				nft.NewRule(comment, toBridgeAddr, nft.PairIn(nft.Saddr, nft.Saddr, setSelf),
					nft.L4Proto("tcp"), nft.Drop),
			},
		},
	}
}
