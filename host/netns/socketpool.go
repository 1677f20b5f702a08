package netns

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// socketsPerVisit is how many sockets a SocketPool creates at a time.
const socketsPerVisit = 32

// SocketPool supplies new IPv4 sockets of a sandbox. Entering a namespace uses up a thread, which costs more than a
// short connection does, so the pool creates several sockets in one visit. No socket is ever returned to it.
type SocketPool struct {
	sandbox *Sandbox

	mu     sync.Mutex    // guards the field below
	unused map[int][]int // file descriptors, by socket type
}

// NewSocketPool returns an empty pool.
func NewSocketPool(s *Sandbox) *SocketPool { return &SocketPool{sandbox: s, unused: map[int][]int{}} }

// Take returns a nonblocking socket of a type such as SOCK_STREAM. The caller must close it.
func (p *SocketPool) Take(socketType int) (fd int, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	unused := p.unused[socketType]
	if len(unused) == 0 {
		unused, err = p.createSockets(socketType)
	}
	// A process that is short of file descriptors may get only some of the sockets.
	if len(unused) == 0 {
		return -1, err
	}

	p.unused[socketType] = unused[1:]
	return unused[0], nil
}

// createSockets returns the sockets that it has created, even with an error.
func (p *SocketPool) createSockets(socketType int) (fds []int, err error) {
	err = p.sandbox.Run(func() error {
		for range socketsPerVisit {
			fd, err := unix.Socket(unix.AF_INET, socketType|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return os.NewSyscallError("socket", err)
			}
			fds = append(fds, fd)
		}
		return nil
	})
	return fds, err
}

// Close closes the unused sockets. Take creates new ones for as long as the sandbox is open.
func (p *SocketPool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, fds := range p.unused {
		for _, fd := range fds {
			unix.Close(fd)
		}
	}
	clear(p.unused)
}
