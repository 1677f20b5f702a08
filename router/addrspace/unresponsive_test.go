package addrspace

import (
	"strings"
	"testing"
	"testing/synctest"

	"weft/api"
	"weft/dev/fakecore"
	"weft/peer"
)

// A host that only this one cannot reach gets no requests, and no hint advises removing it.
func TestUnresponsiveHostGetsNoRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		refusal := func(addr string) (asked bool, text string) {
			asked, err := second.requests.mayRequestFrom(first.opts.ID)
			if err != nil {
				t.Fatal(err)
			}
			if err := claim(t.Context(), second, addr); err != nil {
				text = api.Describe(err)
			}
			return asked, text
		}

		if asked, text := refusal("10.32.0.8/12"); !asked || text != "" {
			t.Errorf("a reachable host gets no request: %s", text)
		}

		second.opts.Tunnels = fakecore.Tunnels{Unresponsive: map[peer.ID]bool{first.opts.ID: true}}
		if asked, text := refusal("10.32.0.9/12"); asked || !strings.Contains(text, "weft status connections") || strings.Contains(text, "rmpeer") {
			t.Errorf("a silent host: asked %v, %s", asked, text)
		}
	})
}
