package page

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/internal/dev/browser"
	"weft/router/report"
)

// layoutFaults opens each tab. It evaluates to the words and addresses that span two lines, and the tables
// that widen the page. A line may end at a hyphen.
const layoutFaults = `["hosts", "networks", "containers", "names", "services"].flatMap((list) => {
	document.querySelector("#tabs ." + list).click();
	const faults = [];
	if (document.getElementById(list).hidden) faults.push(list + " is hidden");
	if (document.documentElement.scrollWidth > innerWidth) faults.push(list + " widens the page");
	const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
	while (texts.nextNode()) {
		for (const word of texts.currentNode.data.matchAll(/[\w.]+/g)) {
			const range = document.createRange();
			range.setStart(texts.currentNode, word.index);
			range.setEnd(texts.currentNode, word.index + word[0].length);
			const lines = new Set([...range.getClientRects()].map((box) => box.top));
			if (lines.size > 1) faults.push(list + " breaks " + word[0]);
		}
	}
	return faults;
})`

// withOutage returns a mesh in which ledger is on an unreachable host, and idle has only a virtual IP.
func withOutage() report.Report {
	r := generated(12, 12, 0)
	for i, e := range r.DNS.Entries {
		if e.Hidden {
			r.DNS.Entries[i].Name = "ledger"
		} else if e.Name == "search" {
			r.DNS.Entries[i].Name = "immich_machine_learning"
		}
	}
	r.VirtualIPs = []report.VirtualIP{{
		Name:    "idle",
		Subnet:  netip.MustParsePrefix(r.IPAM.DefaultSubnet),
		Address: netip.MustParseAddr("250.32.0.1"),
	}}
	return r
}

// An operator looks at an outage on a phone, and then in wider windows.
func TestOutageLeadsTheBanner(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 390, Height: 800})
	down := withOutage()
	r := newRouter(t, down)
	r.run(t)
	defer func() { r.stop() }()
	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr))
	const leads = `document.querySelector("#notices li")?.innerText === "waw-03 is unreachable; ledger has no replica"`
	browser.Await(t, ctx, leads+` && !document.querySelector("#notices.calm")`)
	browser.Await(t, ctx, `document.querySelector("#lists").offsetTop < document.querySelector("#mesh").offsetTop`)
	services := len(report.Services(down))
	browser.Await(t, ctx, fmt.Sprintf(`document.querySelector("#tabs .services b").innerText === "%d"`, services))

	// Without a notice, the banner is not a warning.
	quiet := down
	quiet.Router.Notices = nil
	r.report.Store(&quiet)
	browser.Await(t, ctx, leads+` && document.querySelector("#notices.calm")`)

	for _, width := range []int64{320, 390, 1000, 1280} {
		browser.Do(t, ctx, chromedp.EmulateViewport(width, 800))
		browser.Await(t, ctx, fmt.Sprint("innerWidth === ", width))
		faults, err := chromedp.Run(ctx, chromedp.Evaluate[[]string](layoutFaults))
		if err != nil || len(faults) > 0 {
			t.Errorf("at %d pixels: %q, error %v", width, faults, err)
		}
	}
}
