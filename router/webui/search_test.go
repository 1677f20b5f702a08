package webui

import (
	"context"
	"fmt"
	"testing"

	"weft/dev/browser"
)

func TestSearch(t *testing.T) {
	atEachWidth(t, crowded(), func(t *testing.T, ctx context.Context, _ *router) {
		for _, tt := range []struct {
			text                                string
			containers, names, services, denied int
		}{
			{"db.weft.local", 2, 2, 1, 1},
			{"DB.weft.local.", 2, 2, 1, 1},
			{"db.shop_default", 2, 0, 1, 1},
			{"db.other_network", 0, 0, 0, 0},
			{"db.shop_default.weft.local", 2, 0, 1, 1},
			{"unhealthy", 2, 2, 1, 0},
			{"healthy 123-17", 0, 0, 0, 0},
			{"shop-frontend-1", 1, 0, 1, 1},
			{"fd12:3456:789a:bcde::a20:4", 1, 1, 1, 0},
		} {
			search(t, ctx, tt.text)
			browser.Await(t, ctx, fmt.Sprintf(`["containers", "names", "services", "denied"]
				.map((list) => document.querySelector("#tabs ." + list + " b").innerText).join() === "%d,%d,%d,%d"`,
				tt.containers, tt.names, tt.services, tt.denied))
		}
		browser.Await(t, ctx, row("containers", "10.32.0.4, fd12:3456:789a:bcde::a20:4"))
	})
}
