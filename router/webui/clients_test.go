package webui

import (
	"net/netip"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

func TestClientsTab(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	without, with := generated(3, 3, 0), generated(3, 3, 0)
	with.Clients = []report.Client{
		{
			Name:          "laptop",
			State:         report.ClientConnected,
			Addresses:     []netip.Prefix{netip.MustParsePrefix("10.32.0.5/12")},
			LastHandshake: time.Now(),
			RxBytes:       1_200_000,
		},
		{Name: "phone", State: report.ClientSuspended},
	}
	r := newRouter(t, with)
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr), chromedp.Click("#tabs .clients"))
	for _, text := range []string{"connected", "10.32.0.5/12", "1.2 MB"} {
		browser.Await(t, ctx, row("clients", "laptop")+`?.includes("`+text+`")`)
	}
	browser.Await(t, ctx, row("clients", "phone")+`?.includes("never") && !document.querySelector("#clients").hidden`)

	r.report.Store(&without)
	browser.Await(t, ctx, `!document.querySelector("#tabs .clients") && !document.querySelector("#hosts").hidden`)
}
