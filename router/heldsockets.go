package router

import (
	"net"
	"path/filepath"
	"strings"
	"time"
)

// dropHeldSockets frees the DNS port after an upgrade from release 0.1.0, whose device process outlives the router
// and holds named duplicates of the DNS sockets. That process answers "L" with "." and one name per line, and
// closes a socket on "D" NAME. Each request uses its own SOCK_SEQPACKET connection.
func dropHeldSockets(runDir string) {
	// request returns the reply, or "" after any failure.
	request := func(text string) string {
		conn, err := net.DialTimeout("unixpacket", filepath.Join(runDir, "sockets.sock"), time.Second)
		if err != nil {
			return "" // no such process
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(time.Second))

		answer := make([]byte, 64<<10)
		if _, err := conn.Write([]byte(text)); err != nil {
			return ""
		}
		n, _ := conn.Read(answer)
		return string(answer[:n])
	}

	for name := range strings.Lines(strings.TrimPrefix(request("L"), ".")) {
		request("D" + strings.TrimSuffix(name, "\n"))
	}
}
