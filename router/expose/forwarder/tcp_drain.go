package forwarder

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
	"weft/internal/wait"
)

const (
	// DrainTime is how long [Client.Drain] waits for open connections.
	DrainTime = 5 * time.Second
	// handshakeTime is how long it waits for connections that the kernel has begun to accept.
	handshakeTime = 250 * time.Millisecond
	drainPoll     = 10 * time.Millisecond
)

// Drain prepares the TCP ports for a restart of the router. They ignore new connections, which clients therefore retry,
// and Drain waits up to DrainTime for the open ones to end. It does nothing if the forwarder has a process of its own.
func (c *Client) Drain() {
	ctx, cancel := context.WithTimeout(context.Background(), DrainTime)
	defer cancel()

	if open, err := drain(ctx, c.localForwards()); err != nil {
		c.log.Warn("cannot delay new connections to forwarded ports", "err", err)
	} else if open > 0 {
		c.log.Info("closing the remaining connections of forwarded ports", "count", open)
	}
}

// drain makes the listeners ignore new connections, and waits until the open ones have ended or ctx is done. It returns
// the number that are still open.
func drain(ctx context.Context, forwards []*tcpForward) (open int, err error) {
	if len(forwards) == 0 {
		return 0, nil
	}

	for _, f := range forwards {
		err = errors.Join(err, ignoreSYN(f.listener))
	}

	// The first pause lets handshakes that have begun complete, so that their connections are counted.
	for pause := handshakeTime; ctx.Err() == nil; pause = drainPoll {
		_ = wait.Sleep(ctx, pause)
		open = 0
		for _, f := range forwards {
			open += f.portLimit.Open()
		}
		if open == 0 {
			break
		}
	}
	return open, err
}

// ignoreSYN makes a listener drop connection requests, but complete the handshakes that have begun. Closing it would
// reset those, and the connections in its queue.
func ignoreSYN(l net.Listener) error {
	// These are an offset and a bit in the TCP header, at which a socket filter's view begins.
	const flags, syn = 13, 0x02
	// This classic BPF program drops a segment if its SYN flag is set, and otherwise keeps all of it.
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flags},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: syn, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1<<32 - 1},
	}

	return sockfd.Do(l.(syscall.Conn), func(fd int) error {
		err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
		return os.NewSyscallError("setsockopt", err)
	})
}
