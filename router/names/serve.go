package names

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"weft/api/report"
	"weft/internal/wait"
)

// interceptions tracks the network namespaces whose DNS queries are intercepted.
type interceptions struct {
	netNSLocks wait.Keyed // serializes starting and stopping, per namespace

	mu      sync.Mutex // guards the fields below
	byNetNS map[string]*interception
	closed  bool
}

// interception is the state of one namespace.
type interception struct {
	users int // Serve calls not yet stopped; guarded by interceptions.netNSLocks
	stop  context.CancelFunc
	done  chan struct{} // closed when serving has ended
}

// Serve intercepts the queries of a container that uses Docker's embedded resolver: it answers mesh names and
// forwards the rest to Docker. Interception ends when every caller for the namespace has called stop, or when
// Run returns. The last stop waits for that.
func (n *Names) Serve(netns, container string) (stop func(), err error) {
	if n.dns == nil {
		return func() {}, nil
	}

	// Different paths can name one namespace, which must be intercepted only once.
	id, err := n.opts.NetNSID(netns)
	if err != nil {
		return nil, err
	}
	unlock, _ := n.interceptions.netNSLocks.Lock(context.Background(), id)
	defer unlock()

	active := n.interceptions.get(id)
	if active == nil {
		if active, err = n.startInterception(id, netns, container); err != nil {
			return nil, err
		}
	}
	active.users++
	// The container's queries wait until its description is published.
	n.Wake()

	return sync.OnceFunc(func() {
		unlock, _ := n.interceptions.netNSLocks.Lock(context.Background(), id)
		defer unlock()
		active.users--
		if active.users == 0 {
			active.stop()
			<-active.done
		}
	}), nil
}

// startInterception redirects the DNS queries of a network namespace, and serves them in a new goroutine. id identifies
// the namespace, and netns is its path. The caller holds the lock for id.
func (n *Names) startInterception(id, netns, container string) (*interception, error) {
	sockets, err := n.opts.Intercept(netns)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	active := &interception{stop: cancel, done: make(chan struct{})}
	// The registration fails once Run has stopped all interceptions, because nothing would stop this one.
	if !n.interceptions.add(id, active) {
		cancel()
		err := fmt.Errorf("intercept DNS queries: the router is shutting down: %w", context.Canceled)
		return nil, errors.Join(err, sockets.Close())
	}

	go func() {
		defer close(active.done)
		defer n.interceptions.remove(id)
		if err := n.dns.InterceptClient(ctx, sockets, n.clients.sourceFor(container)); err != nil {
			n.opts.Log.Warn("DNS interception stopped; the container cannot resolve mesh names",
				"container", report.ShortContainer(container), "err", err)
		}
	}()
	return active, nil
}

func (i *interceptions) get(id string) *interception {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.byNetNS[id]
}

func (i *interceptions) add(id string, in *interception) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.closed {
		return false
	}
	if i.byNetNS == nil {
		i.byNetNS = map[string]*interception{}
	}
	i.byNetNS[id] = in
	return true
}

func (i *interceptions) remove(id string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	delete(i.byNetNS, id)
}

// stopAll stops all interceptions and rejects new ones.
func (i *interceptions) stopAll() {
	i.mu.Lock()
	i.closed = true
	var stopping []*interception
	for _, in := range i.byNetNS {
		in.stop()
		stopping = append(stopping, in)
	}
	i.mu.Unlock()

	// Each goroutine takes the lock to remove itself, so wait without holding it.
	for _, in := range stopping {
		<-in.done
	}
}
