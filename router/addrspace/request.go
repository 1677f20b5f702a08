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

// obtainSpace requests addresses from one peer after another, until one grants some. Such a pass over the peers is a
// round. Concurrent callers with the same request share one round, so that the host does not get more than it needs.
//
// It reports whether any space has arrived since the caller last looked for a free address, even through another
// request. grantsBefore is the value of grantCount at that time.
func (r *requester) obtainSpace(ctx context.Context, req spaceRequest, grantsBefore uint64) (bool, error) {
	for {
		if r.grantCount.Load() != grantsBefore {
			return true, nil
		}

		// If another caller is running a round for this request, wait for its result.
		r.mu.Lock()
		if running := r.rounds[req]; running != nil {
			r.mu.Unlock()
			select {
			case <-running.done:
			case <-ctx.Done():
				return false, ctx.Err()
			}

			// A round whose caller has given up may not have asked all peers, so start over.
			if running.canceled {
				continue
			}
			return running.granted, running.err
		}

		// No round is running, so run one. Callers that arrive meanwhile find it in r.rounds.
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

// sendInTurn asks one host for addresses, by means of call. This host sends one request at a time, so it first waits
// for its turn. The results tell a caller that is trying several hosts how to continue:
//
//	got        the need is met, by this request or by an earlier one
//	endRound   do not try another host
//	neither    try the next host; err is set if the request has failed
func (r *requester) sendInTurn(
	ctx context.Context, id peer.ID, stillWanted func() bool, call rpc,
) (got, endRound bool, err error) {
	unlock, err := r.awaitTurn(ctx)
	if err != nil {
		return false, true, err
	}
	defer unlock()

	// `weft reset` pauses all requests, so that no grant arrives after it has handed over this host's addresses.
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
		r.grantCount.Add(1) // tells the queued requests that space has arrived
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
