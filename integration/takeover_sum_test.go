package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// Runners vanish with more ranges than the oplog of their sole voter has room for. The voter still publishes
// names, and the hint reclaims all their addresses.
//
//weft:stage hints
func TestHintForSumOfTakeovers(t *testing.T) {
	testenv.Long(t)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "server", "joiner", "runner1", "runner2", "runner3")
	server, joiner := hs[0], hs[1]
	do(t, server, "launch", "--no-port-mapping", "--ipalloc-init", "seed=server,runner1,runner2,runner3")
	token := do(t, server, "token")
	for _, h := range hs[2:] {
		do(t, h, "launch", "--no-port-mapping", "--ephemeral", "--ephemeral-timeout=1m", token)
	}
	do(t, server, "prime")

	box := "netns:" + boxOn(t, server)
	// A static IP in each /21 leaves its owner 11 ranges, and the runners 4,224 in all.
	for round := range 32 {
		var args []string
		for i := round * 16; i < (round+1)*16; i++ {
			args = append(args, fmt.Sprintf("ip:10.%d.%d.77/12", 32+i/32, i%32*8))
		}
		args = append(args, box)
		do(t, server, append([]string{"attach"}, args...)...)
		do(t, server, append([]string{"detach"}, args...)...)
	}
	for _, h := range hs[2:] {
		if err := h.Kill(); err != nil {
			t.Fatal(err)
		}
	}

	const problem = "no reachable voter's oplog has room"
	// Two of the runners are removed.
	says(t, server, 5*time.Minute, []string{"status"}, problem, "Peers: 2")
	do(t, server, "dns-add", "192.0.2.1", "-h", "db.weft.local")
	command := hintFor(t, server, "weft status", problem, "weft rmpeer")
	refused(t, server, strings.Fields(command)[1:], "of its other takeovers")

	join(t, joiner, token, server.Addr().String())
	says(t, joiner, time.Minute, []string{"status", "dns"}, "192.0.2.1")
	// The joiner reports the problem once it has missed the runners for a minute.
	says(t, joiner, 2*time.Minute, []string{"status"}, problem)
	runHint(t, joiner, command)
	stopsReporting(t, server, "weft status ipam", "runner")
	stopsReporting(t, server, "weft status", "paused")

	do(t, server, "dns-add", "192.0.2.2", "-h", "web.weft.local")
	says(t, joiner, time.Minute, []string{"status", "dns"}, "192.0.2.2")
	attachWorkload(t, joiner, "job")
	healthy(t, server)
}
