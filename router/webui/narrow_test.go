package webui

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

// crowded returns a mesh with every kind of list, and with names that are long or differ only at their end.
func crowded() report.Report {
	r := generated(3, 6, 0)
	r.Router.Peers[1].Nickname, r.Router.Peers[2].Nickname = "ip-10-0-123-17", "ip-10-0-123-245"
	subnet := netip.MustParsePrefix(r.IPAM.DefaultSubnet)
	r.IPAM.DefaultSubnet = "10.48.0.0/16"
	r.Networks = []report.Network{{Name: "shop_default", Subnet: subnet}}
	for i, e := range r.DNS.Entries {
		r.DNS.Entries[i].Container = report.ShortContainer(e.Container)
		r.DNS.Entries[i].IPv6Address = netip.MustParseAddr(fmt.Sprintf("fd12:3456:789a:bcde::a20:%x", e.Address.As4()[3]))
		switch e.Peer {
		case r.Router.Peers[1].ID:
			r.DNS.Entries[i].Name, r.DNS.Entries[i].Unhealthy = "db", true
		case r.Router.Peers[2].ID:
			r.DNS.Entries[i].Name = strings.Repeat("long_", 11) + "name"
		}
	}

	local := &r.Attachments[0]
	local.Name = "shop-frontend-1"
	r.Clients = []report.Client{{Name: "laptop", State: report.ClientConnected, Addresses: []netip.Prefix{subnet}}}
	r.Routes = []report.Route{{
		Prefix:   netip.MustParsePrefix("192.168.1.0/24"),
		State:    report.RouteDown,
		Gateways: []string{"ip-10-0-123-17"},
		Networks: []string{"shop_default"},
		Reason:   "no gateway is up",
	}}
	r.Denied = &report.Denied{Connections: []report.Denial{{
		Source:   report.DenialEnd{Address: netip.MustParseAddr("10.32.0.1"), Name: "db"},
		Target:   report.DenialEnd{Address: local.Addresses[0].Addr(), Name: "web"},
		Protocol: "tcp",
		Port:     22,
		Packets:  71,
		Last:     time.Now(),
		DeniedBy: report.DeniedByRules,
	}}}
	return r
}

// unreadableCells is a JavaScript expression for the cells of the visible tables that are hidden, cut off or outside
// the window.
const unreadableCells = `[...document.querySelectorAll("td")].filter((cell) => {
	if (cell.textContent === "" || cell.closest("[hidden]")) return false;
	const isCut = [cell, ...cell.children].some((e) => e.scrollWidth > e.clientWidth + 1);
	return !cell.checkVisibility() || isCut || cell.getBoundingClientRect().right > innerWidth;
}).map((cell) => cell.closest("table").id + ": " + cell.textContent)`

func TestEveryFieldShowsAtEveryWidth(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 390, Height: 800})
	r := newRouter(t, crowded())
	r.run(t)
	defer func() { r.stop() }()

	for _, width := range []int64{320, 390, 900, 1000, 1280} {
		browser.Do(t, ctx, chromedp.EmulateViewport(width, 800), chromedp.Navigate("http://"+r.addr))
		browser.Await(t, ctx, `new Set([...document.querySelectorAll("#picture tspan:first-child")].map((e) => e.textContent)).size === 3`)
		for _, view := range []string{
			"#tabs .networks", "#tabs .containers", "#tabs .names", "#tabs .services", "#tabs .clients", "#tabs .routes",
			"#tabs .denied", "#tabs .hosts", "#hosts tbody tr:last-child a",
		} {
			browser.Do(t, ctx, chromedp.Click(view))
			browser.Await(t, ctx, `document.querySelector("#card").hidden === !location.hash`)
			unreadable, err := chromedp.Run(ctx, chromedp.Evaluate[[]string](unreadableCells))
			if err != nil || len(unreadable) > 0 {
				t.Errorf("at %d pixels, %s does not show %q: %v", width, view, unreadable, err)
			}
		}
	}
}
