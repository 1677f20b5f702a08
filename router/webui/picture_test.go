package webui

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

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
