package router

import (
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// A working model of the socket holder in a tunnel device of release 0.1.0 releases all its sockets.
func TestHeldSocketsAreDropped(t *testing.T) {
	dir := t.TempDir()
	listener, err := net.Listen("unixpacket", filepath.Join(dir, "sockets.sock"))
	if err != nil {
		t.Fatal(err)
	}

	held := map[string]bool{"tcp 169.254.53.1:53": true, "udp 169.254.53.1:53 0": true, "udp 169.254.53.1:53 1": true}
	var served sync.WaitGroup
	served.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			b := make([]byte, 1000)
			n, _ := conn.Read(b)
			name, drop := strings.CutPrefix(string(b[:n]), "D")
			switch {
			case drop:
				delete(held, name)
				conn.Write([]byte("."))
			case string(b[:n]) == "L":
				conn.Write([]byte("." + strings.Join(slices.Sorted(maps.Keys(held)), "\n")))
			}
			conn.Close()
		}
	})

	dropHeldSockets(dir)
	listener.Close()
	served.Wait()
	if len(held) > 0 {
		t.Errorf("the sockets %v are still held, want none", held)
	}

	// Without a holder, the call returns immediately.
	dropHeldSockets(dir)
}
