package webui

import (
	"testing"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

func TestHomesTab(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	without, with := generated(3, 3, 0), generated(3, 3, 0)
	with.Copies = []report.Copy{
		{Service: "shop/db", Host: with.Router.ID, Nickname: "here", Role: report.CopyHome, Networks: []string{"shop"}},
		{Service: "blog/db", Host: "gone", Nickname: "<b>old</b>", Role: report.CopySuperseded},
	}
	r := newRouter(t, with)
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr), chromedp.Click("#tabs .homes"))
	browser.Await(t, ctx, row("homes", "shop/db")+`?.includes("home")`)
	for _, text := range []string{"superseded, no DNS name", "<b>old</b> (removed)"} {
		browser.Await(t, ctx, row("homes", "blog/db")+`?.includes("`+text+`")`)
	}

	r.report.Store(&without)
	browser.Await(t, ctx, `!document.querySelector("#tabs .homes")`)
}
