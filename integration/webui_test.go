package integration

import (
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"weft/dev/browser"
	"weft/internal/netlab"
)

// pageOf forwards a local port to a host's web UI, as `ssh -L` would, and returns its URL.
func pageOf(t *testing.T, h *netlab.Host) string {
	t.Helper()
	there := strings.TrimSuffix(strings.TrimPrefix(do(t, h, "status", "--web"), "http://"), "/")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			var far net.Conn
			if err := h.Do(func() (err error) { far, err = net.Dial("tcp", there); return err }); err != nil {
				c.Close()
				continue
			}
			go func() { io.Copy(far, c); far.Close() }()
			go func() { io.Copy(c, far); c.Close() }()
		}
	}()
	return "http://" + ln.Addr().String() + "/"
}

// The web UI at the URL that `weft status --web` prints shows the state of the mesh, and updates as it changes.
func TestWebUI(t *testing.T) {
	netlab.Require(t, "root", "dig", "chromium")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	web := attachWorkload(t, hs[1], "web")
	waitPeers(t, hs...)

	ctx := browser.Start(t, browser.Window{Width: 1280, Height: 800})
	browser.Do(t, ctx, chromedp.Navigate(pageOf(t, hs[0])), chromedp.Click("#hosts tbody tr:nth-child(2) a"))
	browser.Await(t, ctx, `document.querySelector("#card-name").innerText === "host2"`)
	// host2 owns its first grant and a reserve.
	for _, text := range []string{"direct", hs[1].Addr().String() + ":6783", "owns 65,792 addresses", "web", web.addr, "healthy"} {
		browser.Await(t, ctx, `document.querySelector("#card").innerText.includes("`+text+`")`)
	}
	// The card shows the links as host2 reports them.
	browser.Await(t, ctx, `document.querySelector("#card-links tr.direct")?.innerText.includes("host1")`)

	// Only its own host knows a container without a name, its rules, and the events there.
	do(t, hs[1], "dns-remove", web.container)
	do(t, hs[1], "attach", "--allow", "app:80", web.container)
	browser.Await(t, ctx, `["app:80", "healthy"].every((text) =>
		document.querySelector("#card-containers").innerText.includes(text))`)
	browser.Do(t, ctx, chromedp.Click("#back"), chromedp.Click("#tabs .events"))
	browser.Await(t, ctx, `/host2\s+rules-change/.test(document.querySelector("#events").innerText)`)
	do(t, hs[1], "dns-add", web.addr, web.container, "-h", "web.weft.local")
	browser.Do(t, ctx, chromedp.Click("#tabs .hosts"), chromedp.Click("#hosts tbody tr:nth-child(2) a"))

	// While this host's router restarts, the page is not live. At no time does it report an outage of the other host.
	const record = `window.shown = "";
		new MutationObserver(() => { shown += document.body.innerText; })
			.observe(document.body, { subtree: true, childList: true })`
	if _, err := chromedp.Run(ctx, chromedp.Evaluate[bool](record+"; true")); err != nil {
		t.Fatal(err)
	}
	for _, stop := range []func(){
		func() { endRouter(t, hs[0], syscall.SIGTERM) }, // as `systemctl restart` does
		func() { do(t, hs[0], "stop") },
	} {
		stop()
		browser.Await(t, ctx, `document.querySelector("#live").innerText.includes("last data from")`)
		do(t, hs[0], "start")
		browser.Await(t, ctx, `document.querySelector(".live #facts")?.innerText.includes("direct")`)
	}
	shown, err := chromedp.Run(ctx, chromedp.Evaluate[string]("shown"))
	if err != nil || strings.Contains(shown, "is unreachable") || strings.Contains(shown, "no replica") {
		t.Errorf("the page has reported an outage (error %v):\n%s", err, shown)
	}

	do(t, hs[1], "stop")
	browser.Await(t, ctx, `document.querySelector("#facts").innerText.includes("stopped")`)
}

// TestScreenshot regenerates docs/status.png from a mesh in which two hosts are behind NATs and one has died.
func TestScreenshot(t *testing.T) {
	path := os.Getenv("WEFT_SCREENSHOT")
	if path == "" {
		t.Skip("run with make screenshot")
	}

	netlab.Require(t, "root", "nft", "dig", "chromium")
	lab := newLab(t)
	open := newHosts(t, lab, netlab.HostOptions{}, "fra1", "fra2", "par1", "ber1", "ber2")
	office, laptop := behindNAT(t, lab, 1, "office", "masquerade fully-random"), behindNAT(t, lab, 2, "laptop", "masquerade fully-random")
	launchMesh(t, append(open, office, laptop))
	on := map[string]*workload{}
	for host, names := range map[*netlab.Host][]string{
		open[0]: {"web", "api"},
		open[1]: {"web2", "db"},
		open[2]: {"shop", "mail"},
		open[3]: {"metrics"},
		open[4]: {"backup"},
		office:  {"ci", "registry"},
		laptop:  {"dev"},
	} {
		for _, name := range names {
			on[name] = attachWorkload(t, host, name)
		}
	}

	for _, flow := range []struct {
		from, to string
		rate     int
	}{{"ci", "db", 400}, {"ci", "web", 90}, {"ci", "shop", 12}, {"shop", "db", 300}, {"api", "metrics", 40}} {
		go send(t, on[flow.from], on[flow.to].addr, flow.rate)
	}
	waitPeers(t, append(open, office, laptop)...)
	if err := open[4].Kill(); err != nil {
		t.Fatal(err)
	}

	ctx := browser.Start(t, browser.Window{Width: 1360, Height: 790})
	browser.Do(t, ctx, chromedp.Navigate(pageOf(t, office)))
	browser.Await(t, ctx, `document.querySelectorAll("#hosts tr.relay, #hosts tr.none").length === 2`)
	browser.Await(t, ctx, `document.querySelectorAll("#hosts tr.direct").length === 4`)
	browser.Await(t, ctx, `document.querySelector("#hosts tr.relay").children[4].innerText`) // its RTT
	browser.Await(t, ctx, `[...document.querySelectorAll("#picture g:first-child path")].some((line) => line.getAttribute("stroke-width") > 3)`)
	browser.Await(t, ctx, `document.querySelector("#notices").innerText.includes("backup has no replica")`)

	// The pause lets the measurements settle.
	browser.Do(t, ctx, chromedp.Sleep(8*time.Second))
	png, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, png, 0o644); err != nil {
		t.Fatal(err)
	}
}

// send sends rate datagrams of 1,200 bytes per second to an address, until the test ends.
func send(t *testing.T, from *workload, to string, rate int) {
	var conn net.Conn
	if err := from.Do(func() (err error) { conn, err = net.Dial("udp", net.JoinHostPort(to, "9")); return err }); err != nil {
		t.Error(err)
		return
	}
	defer conn.Close()

	tick := time.NewTicker(time.Second / time.Duration(rate))
	defer tick.Stop()
	for {
		select {
		case <-t.Context().Done():
			return
		case <-tick.C:
			// Errors are expected, because nothing listens there.
			_, _ = conn.Write(make([]byte, 1200))
		}
	}
}
