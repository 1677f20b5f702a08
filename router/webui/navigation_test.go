package webui

import (
	"context"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"weft/dev/browser"
)

// selected returns a JavaScript expression for whether a list is the one that is shown.
func selected(list string) string {
	return `document.querySelector("#tabs .` + list + `")?.ariaPressed === "true" && !document.querySelector("#` + list + `").hidden`
}

func TestTabAndSearchSurviveReload(t *testing.T) {
	atEachWidth(t, generated(3, 24, 0), func(t *testing.T, ctx context.Context, r *router) {
		// A search moves to the first list that has a match, but a click opens even one without.
		search(t, ctx, "shop ber")
		browser.Await(t, ctx, selected("containers"))
		for _, list := range []string{"services", "networks", "hosts"} {
			browser.Do(t, ctx, chromedp.Click("#tabs ."+list))
			browser.Await(t, ctx, selected(list))
			browser.Do(t, ctx, chromedp.Reload())
			browser.Await(t, ctx, selected(list)+` && document.querySelector("#find").value === "shop ber"`)
		}

		browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr+"/?tab=constructor"))
		browser.Await(t, ctx, selected("hosts"))
	})
}

func TestPathFilter(t *testing.T) {
	atEachWidth(t, crowded(), func(t *testing.T, ctx context.Context, _ *router) {
		const isFiltered = `document.querySelector("#ways .direct")?.ariaPressed === "true" &&
			["hosts", "containers", "networks", "clients", "routes", "denied"]
				.map((list) => document.querySelector("#tabs ." + list + " b").innerText).join() === "2,4,2,1,1,1" &&
			document.querySelector("#note").innerText === "Filtered by path: direct."`
		browser.Do(t, ctx, chromedp.Click("#ways .direct"))
		browser.Await(t, ctx, isFiltered)
		browser.Do(t, ctx, chromedp.Reload())
		browser.Await(t, ctx, isFiltered)
	})
}

func TestBackRestoresTheSearch(t *testing.T) {
	atEachWidth(t, generated(3, 24, 0), func(t *testing.T, ctx context.Context, _ *router) {
		shows := func(text string) string {
			return `document.querySelector("#find").value === "` + text + `" && !document.querySelector("#lists").hidden &&
				document.querySelector("#containers tbody tr")?.innerText.startsWith("` + text + `")`
		}
		search(t, ctx, "shop")
		browser.Await(t, ctx, shows("shop"))
		browser.Do(t, ctx, chromedp.Click("#containers tbody a"))
		browser.Await(t, ctx, `document.activeElement.id === "card"`)
		search(t, ctx, "mail")
		browser.Await(t, ctx, shows("mail"))

		run(t, ctx, `history.go(-2)`)
		browser.Await(t, ctx, shows("shop"))
		run(t, ctx, `history.go(2)`)
		browser.Await(t, ctx, shows("mail"))
	})
}

// Many rows link to the same host.
func TestEscapeReturnsToTheRow(t *testing.T) {
	atEachWidth(t, generated(3, 90, 0), func(t *testing.T, ctx context.Context, _ *router) {
		const link = "#containers tbody tr:nth-child(80) a"
		browser.Do(t, ctx, chromedp.Click("#tabs .containers"), chromedp.Focus(link), chromedp.KeyEvent(kb.Enter))
		browser.Await(t, ctx, `document.activeElement.id === "card"`)
		browser.Do(t, ctx, chromedp.KeyEvent(kb.Escape))
		browser.Await(t, ctx, `document.activeElement.matches("`+link+`")`)
		browser.Await(t, ctx, `(({ top }) => top >= 0 && top < innerHeight)(document.activeElement.getBoundingClientRect())`)
	})
}
