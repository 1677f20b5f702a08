package names

import (
	"context"
	"errors"
	"sync"

	"weft/internal/wait"
	"weft/router/report"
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
	users int // Serve calls not yet stopped; guarded by interceptions.changing
	stop  context.CancelFunc
	done  chan struct{} // closed when serving has ended
}

// Serve intercepts the queries of a container that uses Docker's embedded resolver: it answers mesh names and
// forwards the rest to Docker. Interception ends when every caller for the namespace has called stop, or when
// Run returns. The last stop waits for that.
func (nk *Names) Serve(netns, container string) (stop func(), err error) {
	if nk.dns == nil {
		return func() {}, nil
	}

	id, err := nk.opts.NetNSID(netns)
	if err != nil {
		return nil, err
	}
	unlock, _ := nk.interceptions.netNSLocks.Lock(context.Background(), id)
	defer unlock()

	in := nk.interceptions.get(id)
	if in == nil {
		if in, err = nk.startInterception(id, netns, container); err != nil {
			return nil, err
		}
	}
	in.users++
	// The container's queries wait until its description is published.
	nk.Wake()

	return sync.OnceFunc(func() {
		unlock, _ := nk.interceptions.netNSLocks.Lock(context.Background(), id)
		defer unlock()
		in.users--
		if in.users == 0 {
			in.stop()
			<-in.done
		}
	}), nil
}

// startInterception starts serving in a namespace.
func (nk *Names) startInterception(id, netns, container string) (*interception, error) {
	sockets, err := nk.opts.Intercept(netns)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	in := &interception{stop: cancel, done: make(chan struct{})}
	if !nk.interceptions.add(id, in) {
		cancel()
		return nil, errors.Join(errors.New("intercept DNS queries: the router is shutting down"), sockets.Close())
	}

	go func() {
		defer close(in.done)
		defer nk.interceptions.remove(id)
		if err := nk.dns.InterceptClient(ctx, sockets, nk.clients.sourceFor(container)); err != nil {
			nk.opts.Log.Warn("DNS interception stopped; the container cannot resolve mesh names",
				"container", report.ShortContainer(container), "err", err)
		}
	}()
	return in, nil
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
	var left []*interception
	for _, in := range i.byNetNS {
		in.stop()
		left = append(left, in)
	}
	i.mu.Unlock()

	for _, in := range left {
		<-in.done
	}
}
