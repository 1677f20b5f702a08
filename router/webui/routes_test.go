package webui

import (
	"net/netip"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

func TestRoutesTab(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	without, with := generated(3, 3, 0), generated(3, 3, 0)
	with.Routes = []report.Route{{
		Prefix:   netip.MustParsePrefix("192.168.1.0/24"),
		State:    report.RouteDown,
		Gateways: []string{"<b>office</b>"},
		Networks: []string{"weft", "shop"},
		Reason:   "no gateway is up",
	}}
	r := newRouter(t, with)
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr), chromedp.Click("#tabs .routes"))
	for _, text := range []string{"down", "<b>office</b>", "weft, shop", "no gateway is up"} {
		browser.Await(t, ctx, row("routes", "192.168.1.0/24")+`?.includes("`+text+`")`)
	}

	r.report.Store(&without)
	browser.Await(t, ctx, `!document.querySelector("#tabs .routes") && !document.querySelector("#hosts").hidden`)
}
