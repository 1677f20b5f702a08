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
	l, err := net.Listen("unixpacket", filepath.Join(dir, "sockets.sock"))
	if err != nil {
		t.Fatal(err)
	}
	held := map[string]bool{"tcp 169.254.53.1:53": true, "udp 169.254.53.1:53 0": true, "udp 169.254.53.1:53 1": true}
	var served sync.WaitGroup
	served.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			b := make([]byte, 1000)
			n, _ := c.Read(b)
			name, drop := strings.CutPrefix(string(b[:n]), "D")
			switch {
			case drop:
				delete(held, name)
				c.Write([]byte("."))
			case string(b[:n]) == "L":
				c.Write([]byte("." + strings.Join(slices.Sorted(maps.Keys(held)), "\n")))
			}
			c.Close()
		}
	})
	dropHeldSockets(dir)
	l.Close()
	served.Wait()
	if len(held) > 0 {
		t.Errorf("the sockets %v are still held, want none", held)
	}
	dropHeldSockets(dir) // returns immediately if there is no holder
}
