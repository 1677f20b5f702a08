// Package socketstore tracks the DNS sockets that outlive a router. The forwarder keeps a copy of each, so queries wait
// in the kernel until the next router has inherited the sockets. A [Store] is safe for concurrent use.
package socketstore

import (
	"errors"
	"maps"
	"net"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
	"weft/internal/wait"
)

// Group is the sockets of one DNS address.
type Group struct {
	UDP []*net.UDPConn
	TCP *net.TCPListener

	forget func() // set by Store.Open
}

// Close closes the sockets. Unless the router is restarting, the forwarder then closes its copies too.
func (g *Group) Close() (err error) {
	if g.forget != nil {
		g.forget()
	}
	for _, conn := range g.UDP {
		err = errors.Join(err, conn.Close())
	}
	if g.TCP != nil {
		err = errors.Join(err, g.TCP.Close())
	}
	return err
}

// Duplicate returns new descriptors of the sockets, with that of TCP last. It omits those that are closed, or for which
// no descriptor is free.
func (g *Group) Duplicate() (fds []int) {
	add := func(socket syscall.Conn) {
		_ = sockfd.Do(socket, func(fd int) error {
			duplicate, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
			if err == nil {
				fds = append(fds, duplicate)
			}
			return err
		})
	}

	for _, conn := range g.UDP {
		add(conn)
	}
	add(g.TCP)
	return fds
}

// Store has a router's groups. Their keys pass between releases: see docs/wire.md.
type Store struct {
	// Changed is woken when the result of InUse changes.
	Changed wait.Broadcast

	isRestarting func() bool

	mu        sync.Mutex // guards the fields below
	inherited map[string]*Group
	inUse     map[string]*Group
}

// New returns an empty store. A group that is closed while isRestarting reports true stays in [Store.InUse].
// isRestarting may be nil.
func New(isRestarting func() bool) *Store {
	return &Store{isRestarting: isRestarting, inherited: map[string]*Group{}, inUse: map[string]*Group{}}
}

// Inherit takes over the descriptors that [Group.Duplicate] has returned in an earlier router. It discards a group that
// lacks UDP or TCP.
func (s *Store) Inherit(key string, fds []int) {
	group := new(Group)
	for i, fd := range fds {
		// Package net makes its own copy of the descriptor. After an error, the socket is missing from the group.
		file := os.NewFile(uintptr(fd), key)
		if i == len(fds)-1 {
			listener, _ := net.FileListener(file)
			group.TCP, _ = listener.(*net.TCPListener)
		} else if conn, _ := net.FilePacketConn(file); conn != nil {
			group.UDP = append(group.UDP, conn.(*net.UDPConn))
		}
		file.Close()
	}

	// A UDP socket that is missing would still get its share of the queries.
	if group.TCP == nil || len(group.UDP) != max(len(fds)-1, 1) {
		group.Close()
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.inherited[key] = group
}

// Inherited returns the groups that have been inherited, and not yet opened.
func (s *Store) Inherited() map[string]*Group {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.inherited)
}

// Open returns the group that was inherited under key, or else a new one that listen has filled. The caller must close
// it.
func (s *Store) Open(key string, listen func(*Group) error) (*Group, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	group := s.inherited[key]
	if group == nil {
		group = new(Group)
		if err := listen(group); err != nil {
			group.Close()
			return nil, err
		}
	}

	delete(s.inherited, key)
	s.inUse[key] = group
	group.forget = sync.OnceFunc(func() { s.forget(key) })
	s.Changed.Wake()
	return group, nil
}

func (s *Store) forget(key string) {
	if s.isRestarting != nil && s.isRestarting() {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.inUse, key)
	s.Changed.Wake()
}

// InUse returns the groups that the next router should inherit.
func (s *Store) InUse() map[string]*Group {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.inUse)
}

// CloseInherited closes the inherited groups that have not been opened.
func (s *Store) CloseInherited() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, group := range s.inherited {
		group.Close()
	}
	clear(s.inherited)
}
