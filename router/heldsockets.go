package router

import (
	"net"
	"path/filepath"
	"strings"
	"time"

	"weft/router/expose/forwarder"
)

// dropHeldSockets makes the process that has kept the last router's DNS sockets close them. A forwarder does so at the
// first request. The device process of release 0.1.0 answers "L" with "." and one name per line, and closes a socket on
// "D" NAME. Each request uses its own SOCK_SEQPACKET connection.
func dropHeldSockets(runDir string) {
	// request returns the reply, or "" after any failure.
	request := func(text string) string {
		conn, err := net.DialTimeout("unixpacket", filepath.Join(runDir, forwarder.KeeperSocket), time.Second)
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
