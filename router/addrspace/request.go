package addrspace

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

// spaceRequest is a request for space in a subnet. urgent means that a caller is waiting, in which case even small
// owners are asked, down to their last address.
type spaceRequest struct {
	subnet netip.Prefix
	urgent bool
}

// requester requests address space from other hosts. It makes one RPC at a time, to avoid receiving more space than
// needed. Callers that want the same space share one round of requests.
type requester struct {
	// orderDonors returns the hosts to try, in order.
	orderDonors func(req spaceRequest) ([]peer.ID, error)
	// mayRequestFrom reports whether a host is reachable. An error forbids all requests for now.
	mayRequestFrom func(id peer.ID) (bool, error)
	// requestFrom sends one request, and reports whether it has brought space.
	requestFrom func(ctx context.Context, id peer.ID, req spaceRequest) (got bool, err error)
	// withTimeout is mesh.Mesh.WithTimeout.
	withTimeout func(ctx context.Context, least time.Duration, hosts ...peer.ID) (context.Context, context.CancelFunc)

	grantCount atomic.Uint64 // number of requests that yielded space

	mu         sync.Mutex // guards the fields below
	rounds     map[spaceRequest]*round
	pauseCount int           // number of resets that block new requests
	turnSlot   chan struct{} // has capacity 1, and serializes requests; see awaitTurn
}

// round is a sequence of requests, one donor after another, that several callers may wait for. The other fields are
// valid once done is closed.
type round struct {
	done     chan struct{}
	granted  bool
	err      error
	canceled bool // the caller that started the round was canceled
}

// obtainSpace requests space from one donor after another. It reports whether a host has granted any, in this round or
// since the caller last looked for a free address. grantsBefore is the value of grantCount at that time.
func (r *requester) obtainSpace(ctx context.Context, req spaceRequest, grantsBefore uint64) (bool, error) {
	for {
		if r.grantCount.Load() != grantsBefore {
			return true, nil
		}

		r.mu.Lock()
		if running := r.rounds[req]; running != nil {
			r.mu.Unlock()
			select {
			case <-running.done:
			case <-ctx.Done():
				return false, ctx.Err()
			}

			// Its failure says nothing if its own caller has merely given up, so start another.
			if running.canceled {
				continue
			}
			return running.granted, running.err
		}

		// Otherwise run a round, and share its result with the callers that arrive meanwhile.
		own := &round{done: make(chan struct{})}
		if r.rounds == nil {
			r.rounds = map[spaceRequest]*round{}
		}
		r.rounds[req] = own
		r.mu.Unlock()

		own.granted, own.err = r.runRound(ctx, req, grantsBefore)
		own.canceled = !own.granted && ctx.Err() != nil

		r.mu.Lock()
		delete(r.rounds, req)
		r.mu.Unlock()
		close(own.done)
		return own.granted, own.err
	}
}

// runRound tries the donors for a request, until any request has yielded space.
func (r *requester) runRound(ctx context.Context, req spaceRequest, grantsBefore uint64) (bool, error) {
	ids, err := r.orderDonors(req)
	if err != nil {
		return false, err
	}
	stillWanted := func() bool { return r.grantCount.Load() == grantsBefore }
	call := func(ctx context.Context, id peer.ID) (bool, error) { return r.requestFrom(ctx, id, req) }
	return r.tryEach(ctx, ids, stillWanted, call)
}

// rpc requests space from one host, and reports whether it has granted any.
type rpc func(ctx context.Context, id peer.ID) (got bool, err error)

// tryEach tries hosts in order until one grants space or it is no longer wanted, for at most roundTimeout.
func (r *requester) tryEach(ctx context.Context, ids []peer.ID, stillWanted func() bool, call rpc) (bool, error) {
	ctx, cancel := r.withTimeout(ctx, roundTimeout, ids...)
	defer cancel()

	var errs []error
	for _, id := range ids {
		got, endRound, err := r.sendInTurn(ctx, id, stillWanted, call)
		if got {
			return true, nil
		}
		errs = append(errs, err)
		if endRound || ctx.Err() != nil {
			break
		}
	}
	return false, errors.Join(errs...)
}

// sendInTurn sends a request to one host, if it is still wanted when its turn comes. got reports that the host has
// granted space, or that none is wanted any more. endRound reports that no further host should be tried.
func (r *requester) sendInTurn(
	ctx context.Context, id peer.ID, stillWanted func() bool, call rpc,
) (got, endRound bool, err error) {
	unlock, err := r.awaitTurn(ctx)
	if err != nil {
		return false, true, err
	}
	defer unlock()

	r.mu.Lock()
	paused := r.pauseCount > 0
	r.mu.Unlock()

	// Another request may have brought the space while this one was queued.
	if !stillWanted() {
		return true, true, nil
	}
	if paused {
		return false, true, errResetting
	}

	// An unreachable host is merely skipped, whereas an error means that this host can accept no space at all.
	if reachable, err := r.mayRequestFrom(id); !reachable || err != nil {
		return false, err != nil, err
	}

	ctx, cancel := r.withTimeout(ctx, requestTimeout, id)
	defer cancel()
	if got, err = call(ctx, id); err != nil {
		return false, false, fmt.Errorf("request address space from %v: %w", id, err)
	}
	if got {
		r.grantCount.Add(1)
	}
	return got, false, nil
}

// awaitTurn waits until this request may start. Requests start in FIFO order, and a round queues again before each
// host.
func (r *requester) awaitTurn(ctx context.Context) (end func(), err error) {
	r.mu.Lock()
	if r.turnSlot == nil {
		r.turnSlot = make(chan struct{}, 1)
	}
	q := r.turnSlot
	r.mu.Unlock()

	select {
	case q <- struct{}{}:
		return func() { <-q }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// pause waits for the request in progress, and blocks new ones until resume is called.
func (r *requester) pause(ctx context.Context) (resume func(), err error) {
	r.mu.Lock()
	r.pauseCount++
	r.mu.Unlock()
	resume = func() {
		r.mu.Lock()
		r.pauseCount--
		r.mu.Unlock()
	}

	// Getting a turn proves that the request in progress has ended.
	unlock, err := r.awaitTurn(ctx)
	if err != nil {
		resume()
		return nil, err
	}
	unlock()
	return resume, nil
}
