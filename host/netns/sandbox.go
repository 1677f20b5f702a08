// Package netns identifies, opens and enters network namespaces, and reads files as a container sees them. It
// configures nothing in them.
//
// Code runs in a namespace only on a thread of its own, which exits afterwards, so no other goroutine is ever scheduled
// there.
package netns

import (
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Sandbox is an open network namespace of a container.
type Sandbox struct {
	NL *netlink.Handle // acts in the namespace
	ns netns.NsHandle

	closing sync.RWMutex // see WhileOpen
}

// Open opens a container's network namespace. It rejects the host's own.
func Open(path string) (*Sandbox, error) {
	id, err := ID(path)
	if err != nil {
		return nil, err
	}
	if own, err := ID("/proc/thread-self/ns/net"); err == nil && own == id {
		return nil, fmt.Errorf("network namespace %s is the host's own: cannot attach a container with host networking",
			path)
	}

	ns, err := netns.GetFromPath(path)
	if err != nil {
		return nil, fmt.Errorf("open network namespace %s: %w", path, err)
	}
	nl, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		ns.Close()
		return nil, fmt.Errorf("open netlink socket in %s: %w", path, err)
	}
	return &Sandbox{ns: ns, NL: nl}, nil
}

// New creates a namespace without interfaces.
func New() (*Sandbox, error) {
	var ns netns.NsHandle
	err := onOwnThread(func() (err error) {
		ns, err = netns.New()
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("create a network namespace: %w", err)
	}

	nl, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open netlink socket in a new network namespace: %w", err), ns.Close())
	}
	return &Sandbox{ns: ns, NL: nl}, nil
}

// FD returns the namespace's file descriptor, which is valid until Close.
func (s *Sandbox) FD() int { return int(s.ns) }

// Close releases the namespace.
func (s *Sandbox) Close() {
	s.closing.Lock()
	defer s.closing.Unlock()
	s.NL.Close()
	s.ns.Close()
}

// WhileOpen calls f and delays Close until it returns, or fails with net.ErrClosed. Callers that may race with Close
// need it: a closed descriptor can be reused for another namespace, and a closed netlink handle acts on the host.
func (s *Sandbox) WhileOpen(f func() error) error {
	s.closing.RLock()
	defer s.closing.RUnlock()
	if !s.ns.IsOpen() {
		return net.ErrClosed
	}
	return f()
}

// Run calls f on a dedicated thread in the sandbox. A namespace's sysctls are accessible only from a thread inside
// it.
func (s *Sandbox) Run(f func() error) error {
	return onOwnThread(func() error {
		enter := func() error { return netns.Set(s.ns) }
		if err := s.WhileOpen(enter); err != nil {
			return err
		}
		return f()
	})
}

// RunInside calls f on a thread in a container's network namespace. Sockets that f opens stay in that namespace.
func RunInside(path string, f func() error) error {
	s, err := Open(path)
	if err != nil {
		return err
	}
	defer s.Close()
	return s.Run(f)
}

// onOwnThread calls f on a thread that exits afterwards, so that f may change the thread's namespaces.
func onOwnThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread never exits, so it would keep the sandbox alive. Keeping it locked forces f onto
			// another thread.
			defer runtime.UnlockOSThread()
			done <- onOwnThread(f)
			return
		}

		// The thread stays locked, so it exits with the goroutine.
		done <- f()
	}()
	return <-done
}
