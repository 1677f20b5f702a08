package tunnel

import (
	"testing"
	"time"

	"weft/dev/overloadtest"
)

func TestOverloadSlowsPollsAndSearches(t *testing.T) {
	const peers = 50
	poll := pollInterval(peers)
	known := searchGrace(peers, true)
	fresh := searchGrace(peers, false)
	if poll != time.Second || known != 0 {
		t.Errorf("a healthy host polls every %v, and searches after %v", poll, known)
	}

	overloadtest.Saturate(t)
	for what, c := range map[string]struct{ added, want time.Duration }{
		"the poll interval":            {pollInterval(peers) - poll, 15 * time.Second},
		"the search for a silent peer": {searchGrace(peers, true) - known, 15 * time.Second},
		"the search for a new peer":    {searchGrace(peers, false) - fresh, 30 * time.Second},
	} {
		if c.added != c.want {
			t.Errorf("overload adds %v to %s, want %v", c.added, what, c.want)
		}
	}
}
