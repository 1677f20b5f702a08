package webui

import (
	"net/netip"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

func TestDeniedTab(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	without, with := generated(3, 3, 0), generated(3, 3, 0)
	with.Denied = &report.Denied{
		Incomplete: true,
		Connections: []report.Denial{{
			Source:   report.DenialEnd{Address: netip.MustParseAddr("10.32.0.5"), Name: "<b>web</b>"},
			Target:   report.DenialEnd{Address: netip.MustParseAddr("10.32.0.6"), Name: "db"},
			Protocol: "tcp",
			Port:     5432,
			Packets:  71,
			Last:     time.Now(),
			DeniedBy: report.DeniedByRules,
		}},
	}
	r := newRouter(t, with)
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr), chromedp.Click("#tabs .denied"))
	for _, text := range []string{"<b>web</b> (10.32.0.5)", "db (10.32.0.6)", "5432/tcp", "71", "access rules"} {
		browser.Await(t, ctx, `document.querySelector("#denied:not([hidden]) tbody")?.textContent.includes("`+text+`")`)
	}
	browser.Await(t, ctx, `document.querySelector("#notices").textContent.includes("denied connections is incomplete")`)

	r.report.Store(&without)
	browser.Await(t, ctx, `document.querySelector("#tabs .denied b").innerText === "0"`)
}

// The page of a user without access to Docker does not suggest that the mesh has no denials, ports or events.
func TestOtherUsersPageNamesItsScope(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	r := newRouter(t, generated(3, 3, 0))
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr), chromedp.Click("#tabs .denied"))
	// The browser runs as the router's user, so the updates are changed into those of another.
	run(t, ctx, `const parse = JSON.parse; JSON.parse = (text) => ({ ...parse(text), Privileged: false })`)
	browser.Await(t, ctx, `/Only the denials of ber-01.*target's host/.test(document.body.innerText)`)
	browser.Await(t, ctx, `!document.querySelector("#tabs .ports, #tabs .events")`)
}
