package dns

import (
	"context"
	"net"
	"net/netip"
	"sync"

	"weft/internal/limit"
)

const (
	// maxPending limits a socket's packets on the slow path: forwarded queries, and those that only miekg/dns
	// can parse.
	maxPending = 1024
	// maxPendingPerSource is the same limit for one client.
	maxPendingPerSource = 256
)

// udpSlowPath runs the slow path of one UDP socket, with a goroutine per packet.
type udpSlowPath struct {
	server   *Server
	answerer answerer
	conn     *net.UDPConn
	workers  sync.WaitGroup
	pending  *limit.Conns // by address: the containers of a subnet may share a /64
}

func newUDPSlowPath(s *Server, conn *net.UDPConn) *udpSlowPath {
	return &udpSlowPath{server: s, answerer: s, conn: conn, pending: limit.NewConns(maxPending, maxPendingPerSource)}
}

// dispatch answers a packet in a new goroutine. It drops the packet if too many are pending, in total or for
// this client.
func (p *udpSlowPath) dispatch(ctx context.Context, packet []byte, src netip.AddrPort) {
	from := src.Addr().Unmap()
	for !p.pending.Acquire(from) {
		if !p.server.awaitRoom() {
			p.server.shed.Add(1)
			return
		}
	}

	later, reply := p.answerer.handlePacket(packet, from, true)
	p.workers.Go(func() {
		defer p.pending.Release(from)
		if later != nil {
			reply = later(ctx)
		}
		if reply != nil {
			// The client retries if the reply is lost.
			_, _ = p.conn.WriteToUDPAddrPort(reply, src)
		}
	})
}
