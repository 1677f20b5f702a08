package webui

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

// A connection goes silent without closing, as when the router is suspended or a port forward stalls.
func TestSilenceIsNotLive(t *testing.T) {
	atEachWidth(t, generated(30, 30, 0), func(t *testing.T, ctx context.Context, r *router) {
		// Note when each update arrives, by the second, and how long each timer that has fired was set for.
		run(t, ctx, `window.arrivals = [];
			const parse = JSON.parse;
			JSON.parse = (text) => {
				const format = (ms) => new Date(ms).toLocaleString([], { dateStyle: "short", timeStyle: "medium" });
				if (text !== "null") arrivals = [format(Date.now()), format(Date.now() + 1000)];
				return parse(text);
			};
			const start = setTimeout;
			window.setTimeout = (f, ms) => start(() => { if (document.body.className === "live") window.waited = ms; f(); }, ms);
			scrollTo(0, 400)`)
		browser.Await(t, ctx, `arrivals.length > 0`)

		func() {
			r.frozen.Lock()
			defer r.frozen.Unlock()
			browser.Await(t, ctx, `arrivals.some((time) =>
				document.querySelector("#live").textContent === "no response from the router; last data from " + time)`)
			browser.Await(t, ctx, `waited < 5000 && document.querySelector("#live").getBoundingClientRect().top >= 0`)
		}()
		browser.Await(t, ctx, isLive)
	})
}

// After `systemctl restart`, the new router answers before it has a report. The page still shows the old one's data.
func TestRestartingRouterIsNotLive(t *testing.T) {
	atEachWidth(t, generated(3, 3, 0), func(t *testing.T, ctx context.Context, r *router) {
		r.stop()
		r.report.Store(&report.Report{Version: "test"})
		r.run(t)
		browser.Await(t, ctx, `document.querySelector(".lost #live")?.innerText.startsWith("the router is starting; last data")`)

		r.report.Store(new(generated(4, 4, 0)))
		browser.Await(t, ctx, isLive)
		browser.Do(t, ctx, chromedp.WaitVisible("#hosts tbody tr:nth-child(4)"))
	})
}

// A router that was suspended while it built a report is not slow, and has much to catch up on.
func TestOneSlowReportCausesNoPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reports := 0
		suspendedOnce := func() report.Report {
			reports++
			if reports == 2 {
				time.Sleep(20 * time.Second)
			}
			return report.Report{}
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_ = watchViewModel(viewOf(suspendedOnce))(ctx, func(event any) error {
			if event == nil {
				t.Fatalf("a heartbeat follows report %d", reports)
			}
			return nil
		})
	})
}

func TestHeartbeatsAreNotLive(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	r := newRouter(t, generated(3, 3, 0))
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr))
	browser.Await(t, ctx, isLive)
	// From now on, each event is a heartbeat.
	run(t, ctx, `window.parse = JSON.parse; JSON.parse = () => null`)
	browser.Await(t, ctx, `document.querySelector("#live").innerText.startsWith("the router is busy; last data from")`)
	run(t, ctx, `JSON.parse = parse`)
	browser.Await(t, ctx, isLive)
}

// A router that is slow to build its report sends fewer updates, but is never silent for long.
func TestHeartbeatsFillPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func() report.Report {
			time.Sleep(200 * time.Millisecond)
			return report.Report{}
		}

		var isHeartbeat []bool
		ctx, cancel := context.WithCancel(t.Context())
		last := time.Now()
		err := watchViewModel(viewOf(slow))(ctx, func(event any) error {
			if silence := time.Since(last); silence > 1200*time.Millisecond {
				t.Errorf("silent for %v", silence)
			}
			last = time.Now()
			if isHeartbeat = append(isHeartbeat, event == nil); len(isHeartbeat) == 6 {
				cancel()
			}
			return nil
		})
		if want := []bool{false, false, true, true, true, false}; err != nil || !slices.Equal(isHeartbeat, want) {
			t.Errorf("heartbeats: %v, error %v; want %v", isHeartbeat, err, want)
		}
	})
}
