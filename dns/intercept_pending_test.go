package dns

import (
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

// All queries of a container come from one address, so the limit for one source must not apply to them.
func TestContainerGetsAllPendingQueries(t *testing.T) {
	was := dockerTimeout
	dockerTimeout = 24 * time.Hour
	t.Cleanup(func() { dockerTimeout = was })
	up := newModel(t)
	s := newServer(t, Options{})
	c, _ := intercept(t, s, up.addr)
	conn, err := miekg.Dial("udp", c.addr("udp"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	const batch = 50 // fits into a socket's buffer
	for sent := batch; sent < maxPending+batch; sent += batch {
		for range batch {
			if err := conn.WriteMsg(question("silent.example.com.", miekg.TypeA)); err != nil {
				t.Fatal(err)
			}
		}
		await(t, "all are forwarded or dropped", func() bool { return int(up.udp.Load())+int(s.Counters().Shed) == sent })
	}
	if got := up.udp.Load(); got != 1024 {
		t.Errorf("%d queries are pending, want 1024", got)
	}
}
