package relay

import (
	"context"
	"sync"
	"time"

	"weft/internal/wait"
	"weft/peer"
	"weft/peer/wireguard"
)

// Stream is a direct TCP connection to a host, used when UDP is blocked.
type Stream interface {
	Send([]byte) error // an empty datagram is a keepalive
	Receive() ([]byte, error)
	Close()

	// SendBatch sends datagrams of one size; the last may be shorter.
	SendBatch(batch []byte, size int) error
	Pending() bool // Receive would not wait
}

// dialTCP dials a host over TCP and carries datagrams until the connection closes.
func (r *Relay) dialTCP(ctx context.Context, path *relayPath) {
	dialCtx, cancel := context.WithTimeout(ctx, tcpDialInterval)
	defer cancel()
	tcp, err := r.opts.Tunnels.OpenStream(dialCtx, path.id)
	if err != nil {
		r.opts.Log.Debug("cannot connect over TCP", "peer", path.id.String(), "err", err)
		return
	}
	defer context.AfterFunc(ctx, tcp.Close)()
	r.serveTCP(path, tcp, r.opts.Self.Compare(path.id) < 0)
}

// Serve carries the datagrams of an incoming TCP connection until it closes.
func (r *Relay) Serve(id peer.ID, tcp Stream) {
	if path, err := r.pathTo(time.Now(), id, true); path != nil {
		r.serveTCP(path, tcp, id.Compare(r.opts.Self) < 0)
	} else if err != nil {
		r.opts.Log.Warn("cannot serve a TCP fallback connection", "peer", id.String(), "err", err)
	}
}

// serveTCP makes tcp the transport of a path, and passes its datagrams to the WireGuard device until it fails or is
// closed. If both hosts have dialed at once and the other connection wins, it only closes tcp.
func (r *Relay) serveTCP(path *relayPath, tcp Stream, dialedByLowerID bool) {
	defer tcp.Close()

	redundant := path.adoptTCP(time.Now(), tcp, dialedByLowerID)
	if redundant == tcp {
		return
	}
	if redundant != nil {
		redundant.Close()
	}

	// Any silence of the tunnel leads here, even one that has ended, so only a notice may blame a firewall.
	r.opts.Log.Info("opened a TCP fallback connection to a peer", "peer", path.id.String())
	r.opts.Tunnels.NotifyNewPath()
	ctx, stopKeepalives := context.WithCancel(context.Background())
	var keepalives sync.WaitGroup
	keepalives.Go(func() { sendKeepalives(ctx, tcp) })

	r.receiveByTCP(path, tcp)

	// Close the connection before waiting, because a keepalive may be blocked in Send.
	stopKeepalives()
	tcp.Close()
	keepalives.Wait()
	path.clearTCP(time.Now(), tcp)
}

// receiveByTCP passes a connection's datagrams to the WireGuard device until it closes. Datagrams that arrive together
// are collected into a batch, which takes one system call. Those beyond the host's rate limit are dropped.
func (r *Relay) receiveByTCP(path *relayPath, tcp Stream) {
	var batch []byte
	size := 0 // of the batch's first datagram
	flush := func() {
		if len(batch) > 0 {
			r.writeToDevice(path, batch, size)
		}
		batch, size = batch[:0], 0
	}
	defer flush()

	for {
		// Waiting for more datagrams would delay those that have arrived.
		if !tcp.Pending() {
			flush()
		}

		datagram, err := tcp.Receive()
		switch {
		case err != nil:
			return
		case len(datagram) == 0: // a keepalive
		case !r.tcpLimit.Allow(time.Now(), path.id, len(datagram)):
			r.dropped.Add(1)
		default:
			// No datagram of a batch may be longer than the first, and only the last may be shorter.
			joinsBatch := len(datagram) <= size && len(batch)%size == 0 && len(batch) < wireguard.MaxBatch
			if !joinsBatch {
				flush()
				size = len(datagram)
			}
			batch = append(batch, datagram...)
		}
	}
}

// sendKeepalives keeps the other host from timing out an idle connection, until ctx is canceled.
func sendKeepalives(ctx context.Context, tcp Stream) {
	for range wait.Ticks(ctx, 5*time.Second) {
		if tcp.Send(nil) != nil {
			tcp.Close()
			return
		}
	}
}
