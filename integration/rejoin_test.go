package integration

import (
	"strings"
	"testing"
	"time"
)

// A host that is evicted, is reset and rejoins reconnects a running container whose address is still free. Its status
// names a container whose address is now used on another host, even after a router restart.
func TestRejoinReconnectsContainers(t *testing.T) {
	hs := networkHosts(t, newLab(t), "host1", "host2")
	survivor, loser := onNetwork(t, hs[1], "survivor"), onNetwork(t, hs[1], "loser")
	do(t, hs[0], "evict", "--force", "host2")
	do(t, hs[1], "reset", "--force")
	server := onNetwork(t, hs[0], "server", "--ip", loser.addr)
	join(t, hs[1], do(t, hs[0], "token"))

	resolves(t, hs[0], 30*time.Second, "survivor.weft.local", survivor.addr)
	survivor.fetches(t, server)
	named := func(want bool) {
		t.Helper()
		eventually(t, 30*time.Second, "the status names what is disconnected", func() error {
			s := do(t, hs[1], "status")
			if strings.Contains(s, "docker restart loser") != want || strings.Contains(s, "survivor") {
				return errText(s)
			}
			return nil
		})
	}
	named(true)
	out, _ := outputOf(hs[1], "weft doctor")
	if strings.Count(unwrapped(out), "docker restart loser") != 1 || strings.Contains(out, "agree on all endpoints") {
		t.Errorf("doctor should report loser once:\n%s", out)
	}
	killRouter(t, hs[1])
	do(t, hs[1], "launch")
	named(true)
	docker(t, hs[1], "restart", "loser")
	loser.fetches(t, server)

	docker(t, hs[1], "network", "disconnect", "weft", "survivor") // the endpoint is known again
	resolves(t, hs[0], 10*time.Second, "survivor.weft.local")
	named(false)
}
