package testenv

import (
	"errors"
	"net"
	"os"
	"time"
)

// ReadWithin reads from conn, and gives up after at least wait. It is for tests that take silence for proof that a
// packet was dropped. It waits in many short turns, each of which needs the CPU, so the wait grows with the machine's
// load, and a process that was stalled does not overlook a reply.
func ReadWithin(conn net.Conn, wait time.Duration) (err error) {
	const turns = 15
	for range turns {
		if err = conn.SetReadDeadline(time.Now().Add(wait / turns)); err != nil {
			return err
		}
		if _, err = conn.Read(make([]byte, 16)); !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
	return err
}
