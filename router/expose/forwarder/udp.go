package forwarder

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"weft/internal/wait"
)

const (
	maxDatagram   = 1 << 16
	sweepInterval = time.Second
	// backendPenalty is how long a backend is tried last after an ICMP error.
	backendPenalty = 30 * time.Second
)

// udpForward proxies the datagrams of a UDP port. A flow stays with its backend until it is idle, the backend's
// address is no longer resolved, or the backend returns an ICMP error. The client's next datagram starts a new flow.
//
// One goroutine reads from clients, one expires flows, and each flow has one that reads its replies.
type udpForward struct {
	conn    *net.UDPConn                                    // opened with ReportDestinations
	resolve func(context.Context) ([]netip.AddrPort, error) // returns the backends, best first
	// cacheTTL is set if resolve may block. Its result is then reused for that long, and also while it fails. If
	// cacheTTL is zero, resolve is called for each flow.
	cacheTTL    time.Duration
	dial        func(ctx context.Context, client netip.Addr, to netip.AddrPort) (net.Conn, error)
	flows       *flowTable
	log         *slog.Logger
	destination string // the destination, for log messages

	stop       context.CancelFunc
	goroutines sync.WaitGroup
	dropLog    rate.Sometimes

	mu         sync.Mutex       // guards the fields below
	backends   []netip.AddrPort // the last result of resolve
	resolvedAt time.Time
	resolveErr error
	failedAt   map[netip.AddrPort]time.Time // when each backend last returned an ICMP error
}

// start serves until close.
func (f *udpForward) start() {
	ctx, stop := context.WithCancel(context.Background())
	f.stop, f.failedAt, f.dropLog.Interval = stop, map[netip.AddrPort]time.Time{}, time.Minute
	f.goroutines.Go(func() {
		// The first datagrams wait in the socket until the backends are known.
		f.sweepFlows(ctx, time.Now())
		f.goroutines.Go(func() { f.serve(ctx) })
		for now := range wait.Ticks(ctx, sweepInterval) {
			f.sweepFlows(ctx, now)
		}
	})
}

// close stops the forward and closes its flows.
func (f *udpForward) close() {
	f.stop()
	f.conn.Close()
	f.goroutines.Wait()
}

// sweepFlows refreshes the backends if that is due, and closes the flows that are idle or whose backend has gone.
func (f *udpForward) sweepFlows(ctx context.Context, now time.Time) {
	f.mu.Lock()
	refreshDue := f.cacheTTL == 0 || len(f.backends) == 0 || now.Sub(f.resolvedAt) >= f.cacheTTL
	maps.DeleteFunc(f.failedAt, func(_ netip.AddrPort, at time.Time) bool { return now.Sub(at) >= backendPenalty })
	f.mu.Unlock()

	refreshStart := time.Now()
	var isCurrent map[netip.AddrPort]bool
	if refreshDue {
		isCurrent = map[netip.AddrPort]bool{}
		for _, b := range f.refreshBackends(ctx, now) {
			isCurrent[b] = true
		}
	}

	f.flows.removeIf(func(fl *flow) bool {
		// A flow that started meanwhile may have a backend that is newer than the list.
		backendGone := refreshDue && !isCurrent[fl.backend] && fl.startedAt.Before(refreshStart)
		return backendGone || now.Sub(fl.lastUsed) >= flowIdleTimeout
	})
}

// refreshBackends resolves the backends and returns them. With a cacheTTL, the previous ones outlast a failure.
func (f *udpForward) refreshBackends(ctx context.Context, now time.Time) []netip.AddrPort {
	found, err := f.resolve(ctx)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.resolvedAt, f.resolveErr = now, err
	if err == nil || f.cacheTTL == 0 {
		f.backends = found
	}
	return f.backends
}

// candidateBackends returns the backends for a new flow, in the order to try them.
func (f *udpForward) candidateBackends(ctx context.Context) ([]netip.AddrPort, error) {
	f.mu.Lock()
	// A failing lookup is too slow to repeat for each datagram, so while there is no backend, only sweepFlows retries.
	lookUpAgain := f.cacheTTL == 0 && len(f.backends) > 0
	f.mu.Unlock()

	if lookUpAgain {
		// Each lookup has its own order, which balances the load.
		f.refreshBackends(ctx, time.Now())
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.backends) == 0 {
		return nil, errors.Join(errors.New("there is no backend"), f.resolveErr)
	}
	found := slices.Clone(f.backends)
	// Backends without a recent ICMP error have the zero time, and so come first.
	slices.SortStableFunc(found, func(a, b netip.AddrPort) int { return f.failedAt[a].Compare(f.failedAt[b]) })
	return found, nil
}

// serve forwards the clients' datagrams until the port is closed.
func (f *udpForward) serve(ctx context.Context) {
	defer f.flows.removeIf(func(*flow) bool { return true })

	buf, control := make([]byte, maxDatagram), make([]byte, pktinfoSize)
	for {
		n, controlLen, _, client, err := f.conn.ReadMsgUDPAddrPort(buf, control)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			f.logDrop(err)
			continue
		}

		// A reply is sent from the address that the client sent to, which cannot be a broadcast or multicast address.
		local, unicast := destinationOf(control[:controlLen])
		if !unicast {
			continue
		}

		key := flowKey{client, local}
		fl := f.flows.markUsed(key)
		if fl == nil {
			if fl, err = f.openFlow(ctx, key); err != nil {
				f.logDrop(err)
				continue
			}
		}

		if _, err := fl.conn.Write(buf[:n]); err != nil {
			f.handleFlowError(fl, err)
		}
	}
}

// openFlow starts a flow to the first backend that has a route.
func (f *udpForward) openFlow(ctx context.Context, key flowKey) (*flow, error) {
	fl := &flow{flowKey: key}
	backends, err := f.candidateBackends(ctx)
	for _, backend := range backends {
		var conn net.Conn
		if conn, err = f.dial(ctx, key.client.Addr(), backend); err == nil {
			fl.conn, fl.backend = conn.(*net.UDPConn), backend
			break
		}
	}
	if err != nil {
		return nil, err
	}

	fl.startedAt = time.Now()
	if err := f.flows.add(fl); err != nil {
		fl.conn.Close()
		return nil, err
	}
	f.goroutines.Go(func() { f.forwardReplies(fl) })
	return fl, nil
}

// forwardReplies forwards a backend's datagrams until the flow is closed.
func (f *udpForward) forwardReplies(fl *flow) {
	defer f.flows.remove(fl)
	source := sourceControl(fl.localAddr)
	receive := newReceiveFunc(fl.conn)
	for {
		buf, n, err := receive()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			f.handleFlowError(fl, err)
			continue
		}

		f.flows.markUsed(fl.flowKey)
		if _, _, err := f.conn.WriteMsgUDPAddrPort(buf[:n], source, fl.client); err != nil {
			f.logDrop(err)
		}
		sharedBuffers.Put(buf)
	}
}

// handleFlowError handles an error of a flow's socket. The kernel reports an ICMP error to the next read or write.
func (f *udpForward) handleFlowError(fl *flow, err error) {
	f.logDrop(err)
	// These errors are not the backend's fault.
	if errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.EMSGSIZE) || errors.Is(err, syscall.ENOBUFS) {
		return
	}

	f.mu.Lock()
	f.failedAt[fl.backend] = time.Now()
	f.mu.Unlock()
	f.flows.remove(fl)
}

// logDrop logs why a datagram was lost, at most once a minute.
func (f *udpForward) logDrop(err error) {
	if !errors.Is(err, net.ErrClosed) {
		f.dropLog.Do(func() { f.log.Warn("dropping UDP datagrams", "for", f.destination, "err", err) })
	}
}
