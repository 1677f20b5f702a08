package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// A token lists two workers. One is forgotten, and the other is evicted but keeps running. Doctor passes on the members
// that joined with the token before and after the forgetting, even once they have restarted.
//
//weft:stage failures
func TestTokenListsFormerHosts(t *testing.T) {
	testenv.Long(t)
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "early", "late", "worker", "stolen")
	server, early, late, worker := hs[0], hs[1], hs[2], hs[3]
	launchMesh(t, hs[:1])
	for _, h := range hs[3:] {
		join(t, h, do(t, server, "token"), "--ephemeral")
	}
	waitPeers(t, server, hs[3], hs[4])
	token := do(t, server, "token")
	id := do(t, worker, "report", "-f", "{{.Router.ID}}")
	join(t, early, token)
	waitPeers(t, server, early, hs[3], hs[4])

	do(t, worker, "reset")
	compactHistory(t, hs[:2])
	for _, h := range hs[:2] {
		eventually(t, 2*time.Minute, h.Name()+" forgets the worker", func() error {
			log, err := h.ReadFile("/run/weft/router.log")
			if err == nil && !strings.Contains(string(log), "deleted the records of removed hosts") {
				return errText(tail(string(log), 1000))
			}
			return err
		})
	}

	join(t, late, token)
	waitPeers(t, server, early, late, hs[4])
	do(t, server, "evict", "stolen")
	for _, h := range hs[1:3] {
		says(t, h, 20*time.Second, []string{"status"}, "Secret: replaced once")
		healthy(t, h)
		killRouter(t, h)
		do(t, h, "launch")
		waitPeers(t, hs[:3]...)
		healthy(t, h)
	}

	out, stderr, err := server.Run(weft, "evict", id)
	if err != nil || !strings.Contains(out, " is evicted") || strings.Contains(stderr, "keeps its addresses") {
		t.Errorf("evicting the forgotten worker: %v\n%s%s", err, out, stderr)
	}
}
