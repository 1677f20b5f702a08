package space

import (
	"strings"
	"testing"
	"testing/synctest"

	"weft/api"
	"weft/ipam"
	"weft/peer"
)

// A host that only this one cannot reach gets no requests, and no hint advises removing it.
func TestUnresponsiveHostGetsNoRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		refusal := func() (asked bool, text string) {
			asked, err := second.asks.may(first.o.ID)
			if err != nil {
				t.Fatal(err)
			}
			return asked, api.Describe(second.notGiven(&ipam.NotOwnedError{Addr: pfx("10.32.0.9/32").Addr(), Owner: ipam.Owner(first.o.ID)}, pfx("10.32.0.9/12"), nil, false))
		}
		if asked, text := refusal(); !asked {
			t.Errorf("a reachable host gets no request: %s", text)
		}
		second.o.Silent = func(id peer.ID) bool { return id == first.o.ID }
		if asked, text := refusal(); asked || !strings.Contains(text, "weft status connections") || strings.Contains(text, "rmpeer") {
			t.Errorf("a silent host: asked %v, %s", asked, text)
		}
	})
}
