package webui

import (
	"context"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/dev/browser"
)

func TestUnnamedContainersAreCounted(t *testing.T) {
	rep := generated(3, 3, 0)
	rep.DNS.Unnamed = map[string]int{rep.Router.Peers[1].ID: 2}
	atEachWidth(t, rep, func(t *testing.T, ctx context.Context, r *router) {
		const counted = `document.body.innerText.includes("listed only on their own host: 2 on fra-01.")`
		browser.Await(t, ctx, `document.querySelector("#summary").innerText.includes(" 3 containers")`)
		browser.Do(t, ctx, chromedp.Click("#tabs .containers"))
		browser.Await(t, ctx, counted)
		run(t, ctx, `location.hash = "`+rep.Router.Peers[1].ID+`"`)
		browser.Await(t, ctx, `document.querySelector("#lists").hidden && `+counted)

		r.report.Store(new(generated(3, 3, 0)))
		browser.Await(t, ctx, "!"+counted)
	})
}
