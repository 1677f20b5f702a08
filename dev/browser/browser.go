// Package browser starts a headless Chromium for tests. It makes no requests outside this machine.
package browser

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"weft/internal/netlab"
)

// patience is how long a test may talk to its browser. Only one that hangs takes so long.
const patience = 5 * time.Minute

// Window configures how the browser displays pages.
type Window struct {
	Width, Height int64
	Dark          bool // as people who prefer dark pages see them
}

// Start starts a browser for chromedp.Do and chromedp.Run, and stops it when the test ends. A script error or a
// Content Security Policy violation fails the test.
func Start(t *testing.T, w Window) context.Context {
	t.Helper()
	netlab.Require(t, "chromium")

	// Chromium leaves a directory behind. Its name has to be short: there is a socket in it.
	dir, err := os.MkdirTemp("", "weft")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.Env("TMPDIR="+dir),
		chromedp.ExecPath("chromium"),
		chromedp.Flag("disable-component-update", true),
		chromedp.Flag("disable-quic", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"),
	)
	// Chromium refuses to run as root with its sandbox.
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox)
	}

	ctx, end := context.WithTimeout(t.Context(), patience)
	t.Cleanup(end)
	ctx, end = chromedp.NewExecAllocator(ctx, options...)
	t.Cleanup(end)
	ctx, end = chromedp.NewContext(ctx, chromedp.WithErrorf(t.Logf))
	t.Cleanup(end)

	scheme := "light"
	if w.Dark {
		scheme = "dark"
	}
	preferred := emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
	}
	if _, err := chromedp.Call(ctx, emulation.SetEmulatedMedia, preferred); err != nil {
		t.Fatalf("start chromium: %v", err)
	}
	if err := chromedp.Do(ctx, chromedp.EmulateViewport(w.Width, w.Height)); err != nil {
		t.Fatal(err)
	}

	messages := chromedp.Console(ctx)
	var reader sync.WaitGroup
	reader.Go(func() {
		for m, err := range messages {
			switch {
			case err != nil:
				return
			case m.IsException() || m.Source == "security":
				t.Errorf("in the browser: %v", m)
			default:
				t.Logf("in the browser: %v", m)
			}
		}
	})
	t.Cleanup(func() { end(); reader.Wait() })
	return ctx
}
