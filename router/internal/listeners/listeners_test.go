package listeners

import (
	"fmt"
	"strings"
	"testing"
)

// Listening sockets are parsed as the kernel writes them on this architecture. Anything else is ignored.
func TestParseListeningSockets(t *testing.T) {
	const table = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1
   1: 0100200A:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 2 1
   2: 0100200A:1F91 0200200A:9999 01 00000000:00000000 00:00000000 00000000     0        0 3 1
   3: 00000000000000000000000000000000:0016 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 4 1
   4: 0000000000000000FFFF00000100200A:0017 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 5 1
   5: zz:0016 00000000:0000 0A
   6: 0100:0016 00000000:0000 0A
`
	if got := fmt.Sprint(parseListening(strings.NewReader(table))); got != "[127.0.0.1:80 10.32.0.1:8080 [::]:22 10.32.0.1:23]" {
		t.Errorf("listening = %s, want [127.0.0.1:80 10.32.0.1:8080 [::]:22 10.32.0.1:23]", got)
	}
}
