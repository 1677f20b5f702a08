// Package relisten keeps trying to open listeners that a program can run without.
//
// A listener that cannot be opened yet is replaced by one whose Accept repeats the same attempt until it succeeds.
// There is no fallback to another address. The package starts no goroutines.
package relisten

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"weft/internal/wait"
)

// retryInterval is the interval between attempts to open a listener.
const retryInterval = 2 * time.Second

// Open makes one attempt to open a listener.
type Open = func(context.Context) (net.Listener, error)

// Missing describes a listener that is not open yet.
type Missing struct {
	Setting string // the flag that asks for it, without dashes
	Err     error  // of the last attempt
}

// Set opens listeners and tracks the missing ones. It is safe for concurrent use.
type Set struct {
	Tolerate []string     // the settings whose listeners may be missing
	Log      *slog.Logger // required if Tolerate is not empty

	mu      sync.Mutex // guards waiting, and err of its elements
	pending []*pendingListener
}

// Listen calls open. If that fails for a tolerated setting, it returns a listener that retries until it is closed.
// address is host:port, tcp://host:port or unix:///path, and serves only as that listener's Addr.
func (s *Set) Listen(ctx context.Context, setting, address string, open Open) (net.Listener, error) {
	opened, err := open(ctx)
	if err == nil || !slices.Contains(s.Tolerate, setting) {
		return opened, err
	}

	s.Log.Warn("starting without a listener; retrying", "setting", setting, "address", address, "err", err)
	// Like any listener, this one ends only with Close, and not with the caller's context.
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	l := &pendingListener{set: s, setting: setting, address: address, cancel: cancel, lastErr: err}
	// The retries run in the first call of Accept, and later calls share their result.
	l.awaitOpen = sync.OnceValue(func() net.Listener { return l.retryOpen(ctx, open) })

	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending = append(s.pending, l)
	return l, nil
}

// Missing lists the listeners that are still being retried.
func (s *Set) Missing() (missing []Missing) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.pending {
		if l.lastErr != nil {
			missing = append(missing, Missing{l.setting, l.lastErr})
		}
	}
	return missing
}

// pendingListener stands in for one that could not be opened.
type pendingListener struct {
	set              *Set
	setting, address string
	awaitOpen        func() net.Listener // blocks until the listener is open; nil: it was closed first
	cancel           context.CancelFunc

	lastErr error // nil once it is open or closed
}

// retryOpen returns the open listener, or nil when ctx is done.
func (l *pendingListener) retryOpen(ctx context.Context, open Open) net.Listener {
	for wait.Sleep(ctx, retryInterval) == nil {
		opened, err := open(ctx)
		l.setErr(err)
		if err == nil {
			l.set.Log.Info("listening on an address that was unavailable", "setting", l.setting, "address", l.address)
			return opened
		}
	}
	l.setErr(nil)
	return nil
}

func (l *pendingListener) setErr(err error) {
	l.set.mu.Lock()
	defer l.set.mu.Unlock()
	l.lastErr = err
}

func (l *pendingListener) Accept() (net.Conn, error) {
	opened := l.awaitOpen()
	if opened == nil {
		return nil, net.ErrClosed
	}
	return opened.Accept()
}

// Close waits for an attempt in progress, so that no socket outlives it.
func (l *pendingListener) Close() error {
	l.cancel()
	if opened := l.awaitOpen(); opened != nil {
		return opened.Close()
	}
	return nil
}

func (l *pendingListener) Addr() net.Addr {
	if path, ok := strings.CutPrefix(l.address, "unix://"); ok {
		return &net.UnixAddr{Net: "unix", Name: path}
	}
	at, _ := netip.ParseAddrPort(strings.TrimPrefix(l.address, "tcp://")) // a host name has no address yet
	return net.TCPAddrFromAddrPort(at)
}
