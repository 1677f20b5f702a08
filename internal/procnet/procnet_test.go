package procnet

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

const table = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1
   1: 0100200A:1F90 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 2 1
   2: 0100200A:1F91 0200200A:9999 01 00000000:00000000 00:00000000 00000000     0        0 3 1
   3: 00000000000000000000000001000000:0016 00000000000000000000000000000000:0000 0A 0:0 0:0 0 0 0 4 1
   4: 0000000000000000FFFF00000100200A:0017 00000000000000000000000000000000:0000 0A 0:0 0:0 0 0 0 5 1
   5: zz:0016 00000000:0000 0A 0:0 0:0 0 0 0 6 1
   6: 0100:0016 00000000:0000 0A 0:0 0:0 0 0 0 7 1
   7: 0100007F:0050 00000000:0000 0A
`

// Sockets are parsed as the kernel writes them on this architecture. Anything else is ignored.
func TestListening(t *testing.T) {
	const want = "[{127.0.0.1:80 1} {10.32.0.1:8080 2} {[::1]:22 4} {[::ffff:10.32.0.1]:23 5}]"
	if got := fmt.Sprint(Listening(strings.NewReader(table))); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestOwnerInTable(t *testing.T) {
	const connections = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:0050 0100007F:0001 01 0:0 0:0 0     0 0 10 1
   1: 0100007F:0001 0100007F:0051 01 0:0 0:0 0     0 0 11 1
   2: 0100007F:0001 0100007F:0050 01 0:0 0:0 0  1000 0 12 1
   3: 0100007F:0002 0100007F:0050 05 0:0 0:0 0     0 0 0 1
   4: 0000000000000000FFFF00000100007F:0003 0000000000000000FFFF00000100007F:0050 01 0:0 0:0 0 1001 0 13 1
`
	loopback := netip.MustParseAddr("127.0.0.1")
	// The socket with port 2 has been closed, and none has port 4.
	for port, want := range map[uint16]string{1: "1000/12", 2: "/", 3: "1001/13", 4: "/"} {
		client, server := netip.AddrPortFrom(loopback, port), netip.AddrPortFrom(loopback, 80)
		if uid, inode := ownerInTable(strings.NewReader(connections), client, server); uid+"/"+inode != want {
			t.Errorf("port %d: got %s/%s, want %s", port, uid, inode, want)
		}
	}
}

func FuzzListening(f *testing.F) {
	f.Add(table)
	f.Fuzz(func(_ *testing.T, table string) { Listening(strings.NewReader(table)) })
}
