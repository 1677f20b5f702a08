package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/dev/testenv"
	"weft/internal/netlab"
)

// Runners vanish with more ranges than the oplog of their sole voter has room for. The voter still publishes names,
// and the hint reclaims all their addresses.
func TestHintForSumOfTakeovers(t *testing.T) {
	testenv.Long(t)
	const runners, ranges, perCommand = 18, 240, 16
	names := []string{"server", "joiner"}
	for i := range runners {
		names = append(names, fmt.Sprint("runner", i))
	}
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, names...)
	server, joiner := hs[0], hs[1]
	do(t, server, "launch", "--no-port-mapping")
	token := do(t, server, "token")
	for i, h := range hs[2:] {
		join(t, h, token, "--ephemeral", "--ephemeral-timeout=1m", server.Addr().String())
		box := "netns:" + boxOn(t, h)
		for first := 0; first < ranges; first += perCommand {
			var args []string
			for n := first; n < first+perCommand; n++ { // the runners' static IPs alternate, so each is a range
				offset := n*runners + i
				args = append(args, fmt.Sprintf("ip:10.33.%d.%d/12", offset/256, offset%256))
			}
			args = append(args, box)
			do(t, h, append([]string{"attach"}, args...)...)
			do(t, h, append([]string{"detach"}, args...)...)
		}
		t.Log(h.Name(), "has its ranges", time.Now())
	}
	for _, h := range hs[2:] {
		if err := h.Kill(); err != nil {
			t.Fatal(err)
		}
	}

	const problem = "no reachable voter's oplog has room"
	says(t, server, 5*time.Minute, []string{"status"}, problem)
	t.Log(do(t, server, "status"))
	do(t, server, "dns-add", "192.0.2.1", "-h", "db.weft.local")
	command := hintFor(t, server, "weft status", problem, "weft rmpeer")
	refused(t, server, strings.Fields(command)[1:], "of its other takeovers")
	join(t, joiner, token, server.Addr().String())
	says(t, joiner, time.Minute, []string{"status", "dns"}, "192.0.2.1")
	says(t, joiner, 2*time.Minute, []string{"status"}, problem) // it has now missed the runners for a minute
	runHint(t, joiner, command)
	stopsReporting(t, server, "weft status ipam", "runner")
	stopsReporting(t, server, "weft status", "paused")
	do(t, server, "dns-add", "192.0.2.2", "-h", "web.weft.local")
	says(t, joiner, time.Minute, []string{"status", "dns"}, "192.0.2.2")
	attachWorkload(t, joiner, "job")
	healthy(t, server)
}
