package attach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

func TestOccupants(t *testing.T) {
	h := newUpdatingHost(t, netip.Prefix{}, netip.Addr{})
	app := h.store.get(oldApp.id)
	h.store.editInMemory(app, func(a *attachment) {
		a.Name, a.Access = "", Access{From: AccessLabel, Rules: "Web:80, job"}
	})
	for _, client := range []string{"laptop", ".dns"} {
		if _, err := (ClientAddrs{h.Manager}).Reserve(t.Context(), client, wholeRange); err != nil {
			t.Fatal(err)
		}
	}

	describe := func() (all []string) {
		for _, o := range h.Occupants(t.Context()) {
			all = append(all, fmt.Sprint(cmp.Or(o.Name, shortKey(o.Container)), " ", cmp.Or(o.State, o.Health()), " ",
				len(o.Addresses), o.Networks, o.Access.Words()))
		}
		slices.Sort(all)
		return all
	}

	h.engine.set(
		listedContainer{id: oldApp.id, name: "app", state: "restarting"},
		listedContainer{id: dockerID("c4"), name: "fresh", state: "created"},
		listedContainer{id: dockerID("c5"), name: "stranded", state: "running"},
		listedContainer{id: dockerID("c6"), name: "frozen", state: "paused"},
	)
	want := []string{
		"DNS server for its clients stopped 1 [] [(open)]",
		"app restarting 1 [] [web:80 job]",
		"client:laptop stopped 1 [] [(open)]",
		"fresh stopped 0 [weft] [(open)]",
		"frozen paused 0 [weft] [(open)]",
		"stranded disconnected 0 [weft] []",
	}
	if got := describe(); !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}

	h.engine.set()
	h.store.with(func(tx *storeTx) { tx.dockerUp = false })
	if got := describe(); len(got) != 3 || h.engine.asked() > 0 {
		t.Errorf("without Docker, got %q after %d requests", got, h.engine.asked())
	}
}
