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

// want is a request for space in a subnet. needed means that a container is waiting, in which case a donor grants
// even its last free address.
type want struct {
	subnet netip.Prefix
	needed bool
}

// requester requests address space from other hosts. It makes one RPC at a time, to avoid receiving more space than
// needed. Callers that want the same space share one round of requests.
type requester struct {
	order func(w want) ([]peer.ID, error) // the hosts to try, in order
	may   func(id peer.ID) (bool, error)  // whether a host is reachable; an error forbids all requests for now
	call  func(ctx context.Context, id peer.ID, w want) (got bool, err error)
	// withTimeout is mesh.Mesh.WithTimeout.
	withTimeout func(ctx context.Context, least time.Duration, hosts ...peer.ID) (context.Context, context.CancelFunc)

	given atomic.Uint64 // number of requests that yielded space

	mu     sync.Mutex // guards the fields below
	rounds map[want]*round
	paused int           // number of resets that block new requests
	queue  chan struct{} // serializes requests; see turn
}

// round is a sequence of requests that several callers may wait for. got, err and canceled are valid once done is
// closed.
type round struct {
	done     chan struct{}
	got      bool
	err      error
	canceled bool // the caller that started the round was canceled
}

// ask reports whether another host has granted space, in this round or since the caller last looked for a free
// address. seen is the value of given at that time.
func (a *requester) ask(ctx context.Context, w want, seen uint64) (bool, error) {
	for {
		if a.given.Load() != seen {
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
			return running.got, running.err
		}

		own := &round{done: make(chan struct{})}
		if a.rounds == nil {
			a.rounds = map[want]*round{}
		}
		a.rounds[w] = own
		a.mu.Unlock()

		own.got, own.err = a.round(ctx, w, seen)
		own.canceled = !own.got && ctx.Err() != nil

		a.mu.Lock()
		delete(a.rounds, w)
		a.mu.Unlock()
		close(own.done)
		return own.got, own.err
	}
}

// round tries the donors for a want.
func (a *requester) round(ctx context.Context, w want, seen uint64) (bool, error) {
	ids, err := a.order(w)
	if err != nil {
		return false, err
	}
	return a.each(ctx, ids, func() bool { return a.given.Load() == seen }, a.callFor(w))
}

// rpc requests space from one host, and reports whether it has granted any.
type rpc func(ctx context.Context, id peer.ID) (got bool, err error)

func (a *requester) callFor(w want) rpc {
	return func(ctx context.Context, id peer.ID) (bool, error) { return a.call(ctx, id, w) }
}

// each tries hosts in order until one grants space or it is no longer wanted, for at most roundTimeout.
func (a *requester) each(ctx context.Context, ids []peer.ID, wanted func() bool, call rpc) (bool, error) {
	ctx, cancel := a.withTimeout(ctx, roundTimeout, ids...)
	defer cancel()

	var errs []error
	for _, id := range ids {
		got, end, err := a.send(ctx, id, wanted, call)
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

// send sends a request to one host, if it is still wanted when its turn comes. end reports that the round should
// stop.
func (a *requester) send(ctx context.Context, id peer.ID, wanted func() bool, call rpc) (got, end bool, err error) {
	unlock, err := a.turn(ctx)
	if err != nil {
		return false, true, err
	}
	defer unlock()

	a.mu.Lock()
	paused := a.paused > 0
	a.mu.Unlock()

	if !wanted() {
		return true, true, nil
	}
	if paused {
		return false, true, errResetting
	}
	if there, err := a.may(id); !there || err != nil {
		return false, err != nil, err
	}

	ctx, cancel := a.withTimeout(ctx, requestTimeout, id)
	defer cancel()
	if got, err = call(ctx, id); err != nil {
		return false, false, fmt.Errorf("request address space from %v: %w", id, err)
	}
	if got {
		a.given.Add(1)
	}
	return got, false, nil
}

// turn waits until this request may start. Requests start in FIFO order, and a round queues again before each
// host.
func (a *requester) turn(ctx context.Context) (end func(), err error) {
	a.mu.Lock()
	if a.queue == nil {
		a.queue = make(chan struct{}, 1)
	}
	q := a.queue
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
	a.paused++
	a.mu.Unlock()
	resume = func() {
		a.mu.Lock()
		a.paused--
		a.mu.Unlock()
	}

	unlock, err := a.turn(ctx)
	if err != nil {
		resume()
		return nil, err
	}
	unlock()
	return resume, nil
}
