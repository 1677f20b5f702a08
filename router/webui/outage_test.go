package webui

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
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
	services := len(report.Services(down, report.ServiceFilter{MainOnly: true}))
	browser.Await(t, ctx, fmt.Sprintf(`document.querySelector("#tabs .services b").innerText === "%d"`, services))

	// A host may be off on purpose, so that alone is no warning. A lost service is one, even without a notice.
	hostOnly := generated(12, 11, 0)
	hostOnly.Router.Notices = nil
	r.report.Store(&hostOnly)
	browser.Await(t, ctx, banner+` === "waw-03 is unreachable" && document.querySelector("#notices.calm")`)
	lost := down
	lost.Router.Notices = nil
	r.report.Store(&lost)
	browser.Await(t, ctx, leads+` && !document.querySelector("#notices.calm")`)

	for _, width := range []int64{320, 390, 1000, 1280} {
		browser.Do(t, ctx, chromedp.EmulateViewport(width, 800))
		browser.Await(t, ctx, fmt.Sprint("innerWidth === ", width))
		faults, err := chromedp.Run(ctx, chromedp.Evaluate[[]string](layoutFaults))
		if err != nil || len(faults) > 0 {
			t.Errorf("at %d pixels: %q, error %v", width, faults, err)
		}
	}
}

// A host that was powered off has taken db with it, and the voters' majority.
func TestStoppedServiceLeadsTheBanner(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	off := generated(2, 0, 0)
	off.Router.Notices = []string{"only 1 of 2 voters is reachable"}
	host := &off.Router.Peers[1]
	host.Nickname, host.State = "host1", report.PeerLeft
	subnet := netip.MustParsePrefix(off.IPAM.DefaultSubnet)
	addr := netip.MustParseAddr("10.32.9.1")
	off.DNS.Stopped = []report.StoppedName{
		{Name: "db", Container: "c1", Peer: host.ID, Address: addr, Subnet: subnet},
		{Name: "migrate", Container: "c2", Peer: host.ID, Address: addr.Next(), Subnet: subnet, Completed: true},
	}
	r := newRouter(t, off)
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr))
	const leads = `document.querySelector("#notices li")?.innerText === "db is stopped on host1"`
	browser.Await(t, ctx, leads+` && document.querySelector("#notices").innerText.includes("voters")`)
	browser.Do(t, ctx, chromedp.Click(`#tabs .services`))
	browser.Await(t, ctx, `/0.1\t.*stopped\s+host1/.test(`+row("services", "db")+`)`)
	browser.Await(t, ctx, row("services", "migrate")+`?.includes("completed")`)

	// A stop may be intended, so it is no warning by itself.
	quiet := off
	quiet.Router.Notices = nil
	r.report.Store(&quiet)
	browser.Await(t, ctx, leads+` && document.querySelector("#notices.calm")`)

	removed := quiet
	removed.DNS = new(report.DNS)
	r.report.Store(&removed)
	browser.Await(t, ctx, `document.querySelector("#notices").hidden`)
}
