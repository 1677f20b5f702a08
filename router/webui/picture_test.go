package webui

import (
	"context"
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

// unreadableLabels is a JavaScript expression for the hosts whose label in the diagram is missing, or covers another
// one. A line's box is taller than its letters, so boxes may overlap slightly.
const unreadableLabels = `(() => {
	const labels = [...document.querySelectorAll("#picture text")];
	const shown = labels.filter((label) => label.textContent !== "" && getComputedStyle(label).visibility === "visible");
	const lines = (label) => [...label.children].map((span) => span.getBoundingClientRect());
	const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top + 4 < b.bottom && b.top + 4 < a.bottom;
	const covers = (one, other) => one !== other && lines(one).some((a) => lines(other).some((b) => overlap(a, b)));
	const isReadable = (label) => shown.includes(label) && !shown.some((other) => covers(label, other));
	return labels.filter((label) => !isReadable(label)).map((label) => label.dataset.host);
})()`

// The diagram names every host of a small mesh, on a laptop and on a phone.
func TestDiagramNamesEveryHost(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	r := newRouter(t, generated(1, 1, 0))
	r.run(t)
	defer func() { r.stop() }()

	for _, width := range []int64{1280, 390} {
		for _, hosts := range []int{2, 3, 7, 16} {
			// Each host has enough containers for a label of the greatest width.
			r.report.Store(new(generated(hosts, 8*hosts, 0)))
			browser.Do(t, ctx, chromedp.EmulateViewport(width, 800), chromedp.Navigate("http://"+r.addr))
			browser.Await(t, ctx, fmt.Sprintf(`document.querySelectorAll("#picture circle").length === %d`, hosts))

			unreadable, err := chromedp.Run(ctx, chromedp.Evaluate[[]string](unreadableLabels))
			if err != nil || len(unreadable) > 0 {
				t.Errorf("%d hosts at a width of %d: the names of %v are unreadable: %v", hosts, width, unreadable, err)
			}
		}
	}
}

// With three hosts, this one lies between the other two. A line between those must not seem to lead through it.
func TestRelayAvoidsOtherHosts(t *testing.T) {
	relayed := generated(3, 3, 0)
	relayed.Router.Connections[0].Path, relayed.Router.Connections[0].Via = "relay", "par-01"
	atEachWidth(t, relayed, func(t *testing.T, ctx context.Context, _ *router) {
		browser.Await(t, ctx, `(() => {
			const line = document.querySelector("#picture path.relay[data-host]");
			const points = Array.from({ length: line.getTotalLength() }, (_, i) => line.getPointAtLength(i));
			const touches = (dot) => points.some((p) => Math.hypot(p.x - dot.cx.baseVal.value, p.y - dot.cy.baseVal.value) < 20);
			const touched = [...document.querySelectorAll("#picture circle")].filter(touches);
			return touched.length === 2 && !touched.some((dot) => dot.matches(".self"));
		})()`)
	})
}

// The diagram omits stopped containers, and a host's card does not take a container's SRV record for a static one.
func TestHostShowsWhatItHas(t *testing.T) {
	rep := generated(2, 2, 0)
	self := rep.Router.ID
	rep.Attachments = append(rep.Attachments, report.Attachment{Container: "c9", Name: "old"})
	rep.DNS.Entries = append(rep.DNS.Entries,
		report.DNSEntry{Name: "web", Type: "SRV", Data: "80 web", Container: rep.Attachments[0].Container, Peer: self},
		report.DNSEntry{Name: "printer", Type: "CNAME", Data: "example.com.", Peer: self})

	atEachWidth(t, rep, func(t *testing.T, ctx context.Context, _ *router) {
		browser.Await(t, ctx, `document.querySelector("#picture text.self").lastChild.textContent === "web"`)
		browser.Do(t, ctx, chromedp.Click("#hosts tr.self a"))
		browser.Await(t, ctx, row("card-containers", "old")+`?.includes("stopped")`)
		browser.Await(t, ctx, row("card-names", "printer")+` && !`+row("card-names", "SRV"))
	})
}
