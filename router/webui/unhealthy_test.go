package webui

import (
	"context"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/dev/browser"
)

func TestFailingServiceLeadsTheBanner(t *testing.T) {
	failing := generated(2, 3, 0)
	failing.Router.Notices = nil
	for i := range 2 {
		failing.DNS.Entries[i].Name, failing.DNS.Entries[i].Unhealthy = "ledger", true
	}

	atEachWidth(t, failing, func(t *testing.T, ctx context.Context, r *router) {
		browser.Await(t, ctx, banner+` === "ledger has no healthy replica" && !document.querySelector("#notices.calm")`)
		for _, list := range []string{"containers", "services"} {
			browser.Do(t, ctx, chromedp.Click("#tabs ."+list))
			color := func(state string) string {
				return `getComputedStyle(document.querySelector("#` + list + ` .` + state + ` .state")).color`
			}
			browser.Await(t, ctx, color("unhealthy")+" !== "+color("healthy"))
		}

		r.report.Store(new(generated(2, 3, 0)))
		browser.Await(t, ctx, `!`+banner+`.includes("ledger")`)
	})
}
