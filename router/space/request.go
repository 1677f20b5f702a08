package space

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"weft/peer"
)

// Timeouts on a LAN. They grow with the RTT.
const (
	requestTimeout = 4 * time.Second  // for a request to one host
	roundTimeout   = 10 * time.Second // for a whole round of requests
)

// spaceRequest is a request for space in a subnet. needed means that a container is waiting, in which case a donor grants
// even its last free address.
type spaceRequest struct {
	subnet netip.Prefix
	urgent bool
}

// requester requests address space from other hosts. It makes one RPC at a time, to avoid receiving more space than
// needed. Callers that want the same space share one round of requests.
type requester struct {
	orderDonors    func(w spaceRequest) ([]peer.ID, error) // the hosts to try, in order
	mayRequestFrom func(id peer.ID) (bool, error)          // whether a host is reachable; an error forbids all requests for now
	requestFrom    func(ctx context.Context, id peer.ID, w spaceRequest) (got bool, err error)
	// withTimeout is mesh.Mesh.WithTimeout.
	withTimeout func(ctx context.Context, least time.Duration, hosts ...peer.ID) (context.Context, context.CancelFunc)

	grantCount atomic.Uint64 // number of requests that yielded space

	mu         sync.Mutex // guards the fields below
	rounds     map[spaceRequest]*round
	pauseCount int           // number of resets that block new requests
	turnSlot   chan struct{} // serializes requests; see turn
}

// round is a sequence of requests that several callers may wait for. got, err and canceled are valid once done is
// closed.
type round struct {
	done     chan struct{}
	granted  bool
	err      error
	canceled bool // the caller that started the round was canceled
}

// obtainSpace reports whether another host has granted space, in this round or since the caller last looked for a free
// address. seen is the value of given at that time.
func (a *requester) obtainSpace(ctx context.Context, w spaceRequest, seen uint64) (bool, error) {
	for {
		if a.grantCount.Load() != seen {
			return true, nil
		}

		a.mu.Lock()
		if running := a.rounds[w]; running != nil {
			a.mu.Unlock()
			select {
			case <-running.done:
			case <-ctx.Done():
				return false, ctx.Err()
			}
			if running.canceled {
				continue
			}
			return running.granted, running.err
		}

		own := &round{done: make(chan struct{})}
		if a.rounds == nil {
			a.rounds = map[spaceRequest]*round{}
		}
		a.rounds[w] = own
		a.mu.Unlock()

		own.granted, own.err = a.runRound(ctx, w, seen)
		own.canceled = !own.granted && ctx.Err() != nil

		a.mu.Lock()
		delete(a.rounds, w)
		a.mu.Unlock()
		close(own.done)
		return own.granted, own.err
	}
}

// runRound tries the donors for a want.
func (a *requester) runRound(ctx context.Context, w spaceRequest, seen uint64) (bool, error) {
	ids, err := a.orderDonors(w)
	if err != nil {
		return false, err
	}
	return a.tryEach(ctx, ids, func() bool { return a.grantCount.Load() == seen }, a.callFor(w))
}

// rpc requests space from one host, and reports whether it has granted any.
type rpc func(ctx context.Context, id peer.ID) (got bool, err error)

func (a *requester) callFor(w spaceRequest) rpc {
	return func(ctx context.Context, id peer.ID) (bool, error) { return a.requestFrom(ctx, id, w) }
}

// tryEach tries hosts in order until one grants space or it is no longer wanted, for at most roundTimeout.
func (a *requester) tryEach(ctx context.Context, ids []peer.ID, wanted func() bool, call rpc) (bool, error) {
	ctx, cancel := a.withTimeout(ctx, roundTimeout, ids...)
	defer cancel()

	var errs []error
	for _, id := range ids {
		got, end, err := a.sendInTurn(ctx, id, wanted, call)
		if got {
			return true, nil
		}
		errs = append(errs, err)
		if end || ctx.Err() != nil {
			break
		}
	}
	return false, errors.Join(errs...)
}

// sendInTurn sends a request to one host, if it is still wanted when its turn comes. end reports that the round should
// stop.
func (a *requester) sendInTurn(ctx context.Context, id peer.ID, wanted func() bool, call rpc) (got, end bool, err error) {
	unlock, err := a.awaitTurn(ctx)
	if err != nil {
		return false, true, err
	}
	defer unlock()

	a.mu.Lock()
	paused := a.pauseCount > 0
	a.mu.Unlock()

	if !wanted() {
		return true, true, nil
	}
	if paused {
		return false, true, errResetting
	}
	if there, err := a.mayRequestFrom(id); !there || err != nil {
		return false, err != nil, err
	}

	ctx, cancel := a.withTimeout(ctx, requestTimeout, id)
	defer cancel()
	if got, err = call(ctx, id); err != nil {
		return false, false, fmt.Errorf("request address space from %v: %w", id, err)
	}
	if got {
		a.grantCount.Add(1)
	}
	return got, false, nil
}

// awaitTurn waits until this request may start. Requests start in FIFO order, and a round queues again before each
// host.
func (a *requester) awaitTurn(ctx context.Context) (end func(), err error) {
	a.mu.Lock()
	if a.turnSlot == nil {
		a.turnSlot = make(chan struct{}, 1)
	}
	q := a.turnSlot
	a.mu.Unlock()

	select {
	case q <- struct{}{}:
		return func() { <-q }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// pause waits for the request in progress, and blocks new ones until resume is called.
func (a *requester) pause(ctx context.Context) (resume func(), err error) {
	a.mu.Lock()
	a.pauseCount++
	a.mu.Unlock()
	resume = func() {
		a.mu.Lock()
		a.pauseCount--
		a.mu.Unlock()
	}

	unlock, err := a.awaitTurn(ctx)
	if err != nil {
		resume()
		return nil, err
	}
	unlock()
	return resume, nil
}
