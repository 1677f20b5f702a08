package proxy

import (
	"errors"
	"net"
	"syscall"
)

// engineConn is a connection to Docker that discards what Docker no longer reads.
//
// Docker rejects some requests without reading their body, and closes the connection. If the next write failed,
// [net/http.Transport] would report that error instead of Docker's answer. Reading still fails if there is none.
type engineConn struct{ net.Conn }

func (c engineConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(b), nil
	}
	return n, err
}

// CloseWrite forwards the end of a client's input in a raw stream.
func (c engineConn) CloseWrite() error {
	closeWrite(c.Conn)
	return nil
}
