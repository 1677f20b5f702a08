package webui

import (
	"context"
	"testing"

	"weft/dev/browser"
)

// A browser opens at most six connections to a server, for all its windows.
func TestFiveWindows(t *testing.T) {
	atEachWidth(t, generated(3, 3, 0), func(t *testing.T, ctx context.Context, _ *router) {
		run(t, ctx, `window.all = [window]`)
		for range 4 {
			run(t, ctx, `all.push(open(location.href, "_blank", "popup,width=" + innerWidth))`)
			// The faint line between the other two hosts is the last thing to load.
			browser.Await(t, ctx, `all.every((w) => !w.document.hidden && w.document.querySelector(".live #picture title"))`)
		}
		run(t, ctx, `all.slice(1).forEach((w) => w.close())`)
	})
}
