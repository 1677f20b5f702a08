package webui

import (
	stdcmp "cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/google/go-cmp/cmp"

	"weft/api"
	"weft/api/report"
	"weft/dev/browser"
)

// router serves the web UI for a report, as a real router does.
type router struct {
	addr     string
	allUsers bool
	report   atomic.Pointer[report.Report]
	// answers is what the hosts answer. If it is nil, none does, and none is named as missing.
	answers atomic.Pointer[answers]
	stop    func()
	frozen  sync.Mutex // while it is held, the router sends nothing, and keeps its connections open
}

func newRouter(t *testing.T, r report.Report) *router {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	x := &router{addr: l.Addr().String()}
	x.report.Store(&r)
	return x
}

func (r *router) currentReport() report.Report {
	r.frozen.Lock()
	defer r.frozen.Unlock()
	return *r.report.Load()
}

func (r *router) sources() Sources {
	current := func() answers { return *stdcmp.Or(r.answers.Load(), new(answers)) }
	return Sources{
		Report: r.currentReport,
		Ports:  func() []report.ForwardedPort { return nil },
		Overview: func(_ context.Context, rep report.Report) report.Overview {
			overview := current().Overview
			overview.Report = rep
			return overview
		},
		Events: func(context.Context, int) []report.Event { return current().events },
		Links:  r.links,
	}
}

// links returns the connections of a host that reaches all others, the first one via a relay.
func (r *router) links(_ context.Context, id string) ([]Link, error) {
	var links []Link
	for _, p := range r.report.Load().Router.Peers {
		if p.ID != id {
			links = append(links, Link{Peer: p.ID, Way: "direct", RTT: 7 * time.Millisecond})
		}
	}
	links[0].Way, links[0].Via = "relay", "par-01"
	return links, nil
}

func (r *router) run(t *testing.T) {
	t.Helper()
	s, err := api.New(api.Options{
		Socket:   filepath.Join(t.TempDir(), "weft.sock"),
		HTTPAddr: r.addr,
		AllUsers: r.allUsers,
		Routes:   Routes(r.sources()),
	})
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	r.stop = func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("serve: %v", err)
		}
	}

	select {
	case <-s.Ready():
	case err := <-done:
		t.Fatal(err)
	}
}

// atEachWidth runs a test in the window of a desktop, and in that of a phone, on the page of a router with a report.
func atEachWidth(t *testing.T, rep report.Report, test func(t *testing.T, ctx context.Context, r *router)) {
	t.Helper()
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	for _, width := range []int64{1280, 390} {
		t.Run(fmt.Sprint(width), func(t *testing.T) {
			r := newRouter(t, rep)
			r.run(t)
			defer func() { r.stop() }()

			browser.Do(t, ctx, chromedp.EmulateViewport(width, 800), chromedp.Navigate("http://"+r.addr))
			browser.Await(t, ctx, isLive)
			test(t, ctx, r)
		})
	}
}

// JavaScript expressions for the page's status and banner.
const (
	isLive = `document.querySelector("#live").innerText === "live"`
	banner = `document.querySelector("#notices").textContent`
)

// run runs JavaScript statements in the page.
func run(t *testing.T, ctx context.Context, statements string) {
	t.Helper()
	if _, err := chromedp.Run(ctx, chromedp.Evaluate[bool]("{"+statements+"}; true")); err != nil {
		t.Fatalf("%s: %v", statements, err)
	}
}

// search replaces the text in the search field.
func search(t *testing.T, ctx context.Context, text string) {
	t.Helper()
	run(t, ctx, `document.querySelector("#find").focus(); document.querySelector("#find").select()`)
	browser.Do(t, ctx, chromedp.KeyEvent(kb.Backspace+text))
}

// row returns a JavaScript expression for the text of the table row that contains the given text.
func row(table, text string) string {
	return `[...document.querySelectorAll("#` + table + ` tbody tr")].map((row) => row.innerText).find((row) => row.includes("` + text + `"))`
}

// An operator views the mesh and one host, searches for a container, and sees live updates.
func TestPage(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	// The report is empty, as when a router has just started.
	r := newRouter(t, report.Report{Version: "test"})
	r.run(t)

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr))
	browser.Await(t, ctx, `document.querySelector("#live").innerText === "the router is starting"`)

	begun := generated(12, 60, 0)
	r.report.Store(&begun)
	browser.Await(t, ctx, row("hosts", "fra-02")+`?.includes("1.0 ms")`)
	browser.Await(t, ctx, `document.querySelector("#notices").innerText.includes("10.33.0.0/16")`)
	browser.Await(t, ctx, `document.querySelector("#notices").innerText.endsWith("; try: weft doctor there")`)
	browser.Await(t, ctx, `document.querySelector("#notices code").innerText === "weft doctor"`)

	// The namespace of published ports is no container, and a host's share of the range is not shown as its usage.
	browser.Await(t, ctx, `document.querySelector("#summary").innerText.includes(" 60 containers")`)
	browser.Await(t, ctx, `!document.querySelector("#hosts").innerText.includes("%")`)
	browser.Do(t, ctx, chromedp.Click(`#tabs .networks`))
	browser.Await(t, ctx, row("networks", "10.32.0.0/12")+`?.includes("61 of 1,048,574")`)
	browser.Do(t, ctx, chromedp.Click(`#tabs .hosts`))
	browser.Await(t, ctx, `document.querySelectorAll("#picture circle").length === 12`)

	// The table has the columns of `weft hosts`, and more room than the diagram.
	browser.Await(t, ctx, `/\tup\t192.0.2.6\tdirect\t.*\tnow$/.test(`+row("hosts", "fra-02")+`)`)
	browser.Await(t, ctx, `/\tunreachable\t192.0.2.12\t.*\tunknown$/.test(`+row("hosts", "waw-03")+`)`)
	browser.Await(t, ctx, `document.querySelector("#lists").offsetWidth > 2 * document.querySelector("#mesh").offsetWidth`)
	// One of the 11 other hosts is unreachable.
	browser.Await(t, ctx, `document.querySelectorAll("#picture title").length === 10 * 9 / 2 + 10`)

	gone := generated(12, 60, 0)
	gone.Router.Peers = gone.Router.Peers[:11]
	r.report.Store(&gone)
	browser.Await(t, ctx, `document.querySelectorAll("#picture circle").length === 11`)
	r.report.Store(&begun)

	// A host in the table links to its details and back, with the keyboard too.
	browser.Do(t, ctx, chromedp.Focus(`#hosts tbody tr:nth-child(3) a`), chromedp.KeyEvent(kb.Enter))
	browser.Await(t, ctx, `document.querySelector("#card").innerText.includes("192.0.2.9:6783") && document.querySelector("#lists").hidden`)
	browser.Await(t, ctx, `document.querySelectorAll("#card-containers tbody tr").length === 5`)
	// That host's own connections are shown too.
	browser.Await(t, ctx, row("card-links", "ber-01")+`?.includes("relayed via par-01")`)
	browser.Await(t, ctx, `document.querySelector("#view").innerText === "Paths from ber-03"`)
	browser.Do(t, ctx, chromedp.KeyEvent(kb.Escape))
	browser.Await(t, ctx, `document.querySelector("#card").hidden && document.activeElement.innerText === "ber-03"`)

	// This host's details include its fast path.
	browser.Do(t, ctx, chromedp.Focus(`#hosts tbody tr:nth-child(1) a`), chromedp.KeyEvent(kb.Enter))
	browser.Await(t, ctx, `document.querySelector("#facts").innerText.includes("inactive: not used in node mode")`)
	browser.Do(t, ctx, chromedp.KeyEvent(kb.Escape))
	browser.Await(t, ctx, `document.querySelector("#card").hidden`)

	// A host in the diagram also links to its details.
	browser.Do(t, ctx, chromedp.Click(`#picture circle.none`))
	browser.Await(t, ctx, `document.querySelector("#card").innerText.includes("unreachable: no sign of life")`)

	// Searching returns to the overview and finds containers on any host. The diagram shows where they run.
	browser.Do(t, ctx, chromedp.KeyEvent("/"))
	browser.Await(t, ctx, `document.activeElement.id === "find"`)
	// Clear the field first, because the slash may have been typed into it.
	browser.Do(t, ctx, chromedp.SetValue(`#find`, ""), chromedp.KeyEvent("shop"))
	browser.Await(t, ctx, `!document.querySelector("#containers").hidden && `+row("containers", "shop"))
	browser.Await(t, ctx, `document.querySelector("#picture circle.faded") && document.querySelector("#picture circle:not(.faded)")`)
	browser.Do(t, ctx, chromedp.SetValue(`#find`, ""), chromedp.Click(`#ways .none`))
	browser.Await(t, ctx, `document.querySelectorAll("#hosts tbody tr").length === 1`)
	browser.Do(t, ctx, chromedp.Click(`#ways .none`))

	// Traffic and paths update automatically.
	later := generated(12, 60, 100)
	later.Router.Connections[0].Path, later.Router.Connections[0].Via = "relay", "ber-02"
	r.report.Store(&later)
	browser.Await(t, ctx, row("hosts", "fra-01")+`?.includes("relayed via ber-02")`)
	browser.Await(t, ctx, row("hosts", "par-03")+`?.includes("Mbit/s")`)

	// The busiest host is listed first, even after another host becomes the busiest.
	top := `document.querySelector("#hosts tbody tr").innerText`
	browser.Do(t, ctx, chromedp.Click(`#hosts th:nth-child(6) button`))
	browser.Await(t, ctx, top+`.includes("par-03")`)
	busy := later
	busy.Router.Connections = slices.Clone(later.Router.Connections)
	busy.Router.Connections[0].RxBytes += 1 << 40
	r.report.Store(&busy)
	browser.Await(t, ctx, top+`.includes("fra-01")`)

	// The page notices when the router stops, and reconnects when it is back.
	r.stop()
	browser.Await(t, ctx, `document.querySelector("#live").innerText.startsWith("no response")`)
	r.run(t)
	browser.Await(t, ctx, `document.querySelector("#live").innerText === "live"`)
	r.stop()
}

// The table shows each host's release on one line, and the host's card adds the commit.
func TestVersionIsNotWrapped(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1360, Height: 680})
	report := generated(7, 7, 0)
	for i := range report.Router.Peers {
		report.Router.Peers[i].Version = "0.10.0+38dcdd2e-dirty"
	}
	r := newRouter(t, report)
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr))
	browser.Await(t, ctx, `[...document.querySelectorAll("#hosts td.version")].filter((cell) => {
		const text = document.createRange();
		text.selectNodeContents(cell);
		const oneLine = text.getClientRects().length === 1;
		return cell.innerText === "0.10.0" && oneLine && cell.scrollWidth <= cell.clientWidth;
	}).length === 7`)

	browser.Do(t, ctx, chromedp.Click(`#hosts td.host a`))
	browser.Await(t, ctx, `document.querySelector("#card").innerText.includes("0.10.0+38dcdd2e-dirty")`)
}

// The names of hosts and containers are shown literally.
func TestNamesAreEscaped(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 390, Height: 800})
	const hostile = `"><img src=x onerror="document.title='run'"><script>document.title='run'</script>`
	report := generated(4, 4, 0)
	report.Router.Notices = []string{hostile, "`" + hostile + "`"}
	for i := range report.Router.Peers {
		report.Router.Peers[i].Nickname = hostile
	}
	for i, name := range []string{hostile, "__proto__", "constructor", strings.Repeat("long", 50)} {
		report.DNS.Entries[i].Name = name
	}
	report.DNS.Entries = append(report.DNS.Entries, report.DNS.Entries[0])
	report.DNS.Entries[4].Type, report.DNS.Entries[4].Data = "TXT", hostile
	report.Attachments[0].Name = hostile
	r := newRouter(t, report)
	r.run(t)
	defer func() { r.stop() }()

	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr))
	for _, list := range []string{"hosts", "networks", "containers", "services", "names"} {
		browser.Await(t, ctx, `document.querySelectorAll("#tabs button").length === 8`)
		browser.Do(t, ctx, chromedp.Click(`#tabs .`+list))
		browser.Await(t, ctx, row(list, `<img src=x onerror=`))
		browser.Await(t, ctx, `document.documentElement.scrollWidth <= innerWidth`) // even on a phone
	}
	browser.Await(t, ctx, row("names", "__proto__")+" && "+row("names", "constructor"))
	browser.Await(t, ctx, `document.querySelector("#notices").innerText.includes("<img src=x")`)

	browser.Do(t, ctx, chromedp.Click(`#names a`))
	browser.Await(t, ctx, `document.querySelector("#card-name").innerText.includes("<img src=x")`)
	browser.Await(t, ctx, `document.title.startsWith("weft on") && !document.querySelector("img, body script")`)
}

// Another site that is open in the same browser cannot read anything.
func TestCrossOriginReadsAreBlocked(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 800, Height: 600})
	r := newRouter(t, generated(3, 3, 0))
	r.run(t)
	defer func() { r.stop() }()
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, `<script>
			const got = {};
			const url = "http://%s/";
			fetch(url + "page/watch").then(() => { got.fetch = "read"; }, () => { got.fetch = "refused"; });
			const events = new EventSource(url + "page/watch");
			events.onmessage = () => { got.events = "read"; };
			events.onerror = () => { got.events ??= "refused"; events.close(); };
		</script>`, r.addr)
	}))
	defer other.Close()

	browser.Do(t, ctx, chromedp.Navigate(other.URL))
	browser.Await(t, ctx, `got.fetch && got.events`)
	got, err := chromedp.Run(ctx, chromedp.Evaluate[map[string]string](`got`))
	if diff := cmp.Diff(map[string]string{"fetch": "refused", "events": "refused"}, got); err != nil || diff != "" {
		t.Errorf("another site (-want +got):\n%s%v", diff, err)
	}
}

// The page stays usable with 200 hosts and 2,000 containers.
func TestLargeMesh(t *testing.T) {
	ctx := browser.Start(t, browser.Window{Width: 1440, Height: 900, Dark: true})
	r := newRouter(t, generated(200, 2000, 0))
	r.run(t)
	defer func() { r.stop() }()

	began := time.Now()
	browser.Do(t, ctx, chromedp.Navigate("http://"+r.addr))
	browser.Await(t, ctx, `document.querySelectorAll("#hosts tbody tr").length === 200`)
	t.Logf("shown after %v", time.Since(began).Round(time.Millisecond))
	browser.Do(t, ctx, chromedp.Click(`#tabs .containers`))
	browser.Await(t, ctx, `document.querySelector("#containers caption").innerText === "The first 500 of 2000: search for the others"`)

	took, err := chromedp.Run(ctx, chromedp.Evaluate[float64](`(() => {
		const find = document.querySelector("#find");
		const began = performance.now();
		find.value = "shop ber-17";
		find.oninput();
		document.body.offsetHeight;
		return performance.now() - began;
	})()`))
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("a search takes %.0f ms", took)
	browser.Await(t, ctx, `document.querySelectorAll("#containers tbody tr").length === 1`)
}
