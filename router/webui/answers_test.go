package webui

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

// answered returns a mesh of three hosts with a running container each, and their answers. The second host, fra-01, has
// more containers than the report knows, a port, a denial and events, all with a name that ends in suffix. The third
// runs an older release.
func answered(suffix string) (report.Report, *answers) {
	rep := generated(3, 3, 0)
	rep.Router.Notices = nil
	self, other, older := rep.Router.Peers[0], rep.Router.Peers[1], rep.Router.Peers[2]
	rep.DNS.Unnamed = map[string]int{other.ID: 1}

	a := new(answers)
	a.Occupants = map[string][]report.Occupant{}
	for _, w := range report.Workloads(rep) {
		addresses := []netip.Prefix{netip.PrefixFrom(w.Addresses[0], 12)}
		o := report.Occupant{Container: w.ID, Name: w.Name, Running: true, Addresses: addresses}
		if w.HostID == other.ID {
			o.Name, o.Access = "shop-search-1", &report.Access{Restricted: true, Rules: []string{"web:80" + suffix}}
		}
		if w.HostID == self.ID || w.HostID == other.ID {
			a.Occupants[w.HostID] = []report.Occupant{o}
		}
	}
	a.Occupants[other.ID] = append(a.Occupants[other.ID],
		report.Occupant{Container: "c1", Name: "idle" + suffix},
		report.Occupant{Container: "c2", Name: "frozen" + suffix, Running: true, State: report.WorkloadPaused},
		report.Occupant{Container: "c3", Name: "nameless" + suffix, Running: true},
		report.Occupant{Container: "c4", Name: "crashing" + suffix, State: report.WorkloadRestarting},
	)

	a.Gaps = report.Gaps{{HostID: older.ID, Host: older.Nickname, Reason: report.GapOlder}}
	a.Ports = []report.ForwardedPort{
		{HostID: other.ID, Kind: report.PortPublished, State: report.PortOpen, At: ":8080", To: "shop" + suffix},
	}
	a.Denied.Connections = []report.Denial{{
		HostID: other.ID,
		Source: report.DenialEnd{Address: netip.MustParseAddr("10.32.0.5"), Name: "intruder" + suffix},
		Target: report.DenialEnd{Address: netip.MustParseAddr("10.32.0.1")},
		Last:   time.Unix(1e9, 0),
	}}
	a.events = []report.Event{
		{Time: time.Unix(1e9+1, 0), Code: "host-fail", Name: "later" + suffix, SeenBy: []string{"fra-01"}},
		{Time: time.Unix(1e9, 0), Host: "fra-01", Code: "container-stop", Name: "earlier" + suffix},
	}
	return rep, a
}

// The page lists what the other hosts answer, and shows their text literally.
func TestOtherHostsAnswers(t *testing.T) {
	const markup = "<img src=x onerror=alert(1)>"
	rep, a := answered(markup)
	atEachWidth(t, rep, func(t *testing.T, ctx context.Context, r *router) {
		r.answers.Store(a)
		browser.Await(t, ctx, `document.querySelector("#summary").innerText.includes(" 7 containers (5\u00a0running)")`)
		browser.Await(t, ctx, `[...document.querySelectorAll("#hosts [data-title=Containers]")]
			.map((cell) => cell.textContent).join() === "1,3,1"`)

		for list, rows := range map[string][][2]string{
			"containers": {
				{"web:80" + markup, "shop-search-1"},
				{"idle" + markup, "stopped"},
				{"frozen" + markup, "paused"},
				{"nameless" + markup, "healthy"},
				{"crashing" + markup, "restarting"},
			},
			"ports":  {{"shop" + markup, "fra-01"}},
			"denied": {{"intruder" + markup, "fra-01"}},
			"events": {{"earlier" + markup, "container-stop"}, {"later" + markup, "(seen by fra-01)"}},
		} {
			browser.Do(t, ctx, chromedp.Click("#tabs ."+list))
			for _, texts := range rows {
				browser.Await(t, ctx, row(list, texts[0])+`?.includes("`+texts[1]+`")`)
			}
			browser.Await(t, ctx, `document.querySelector("#note").innerText.endsWith("for par-01 (older release).")`)
			unreadable, err := chromedp.Run(ctx, chromedp.Evaluate[[]string](unreadableCells))
			if err != nil || len(unreadable) > 0 {
				t.Errorf("%s does not show %q: %v", list, unreadable, err)
			}
		}
		browser.Await(t, ctx, `document.querySelector("#events tbody tr").textContent.includes("later")`)
		browser.Await(t, ctx, `!document.querySelector("img")`)
	})
}

// The report is newer than the answers, so its changes show at once.
func TestReportUpdatesAnswers(t *testing.T) {
	entryOn := func(r *report.Report, host int) *report.DNSEntry {
		isThere := func(e report.DNSEntry) bool { return e.Peer == r.Router.Peers[host].ID }
		return &r.DNS.Entries[slices.IndexFunc(r.DNS.Entries, isThere)]
	}
	// An entry without an address belongs to no container.
	withdraw := func(r *report.Report, host int) { entryOn(r, host).Address = netip.Addr{} }

	for name, tt := range map[string]struct {
		change func(*report.Report)
		want   string // the containers that differ from the answers: - as they were, and + as they are
	}{
		"nothing": {func(*report.Report) {}, ""},
		"a health check fails": {
			func(r *report.Report) { entryOn(r, 1).Unhealthy = true },
			"-shop-search-1 healthy [web:80] +shop-search-1 unhealthy [web:80]",
		},
		"a host fails": {
			func(r *report.Report) { entryOn(r, 1).Hidden = true },
			"-shop-search-1 healthy [web:80] +shop-search-1 unreachable [web:80]",
		},
		"a container stops": {
			func(r *report.Report) { withdraw(r, 1) },
			"-shop-search-1 healthy [web:80] +shop-search-1 stopped [web:80]",
		},
		"a container stops on a host without an answer": {
			func(r *report.Report) { withdraw(r, 2) },
			"-shop healthy []",
		},
		"a local container is removed": {func(r *report.Report) { r.Attachments = nil }, "-web healthy []"},
		"a container starts": {
			func(r *report.Report) {
				e := *entryOn(r, 1)
				e.Name, e.Container = "new", "c5"
				r.DNS.Entries = append(r.DNS.Entries, e)
			},
			"+new healthy []",
		},
	} {
		rep, a := answered("")
		r := new(router)
		r.report.Store(&rep)
		r.answers.Store(a)
		round := r.sources().askHosts("")
		rowsOf := func(rep report.Report) (rows []string) {
			model := viewModelOf(rep)
			model.addAnswers(rep, &round)
			for _, containers := range model.Containers {
				for _, c := range containers {
					rows = append(rows, fmt.Sprint(c.Name, " ", c.Health, " ", c.Allows))
				}
			}
			return rows
		}

		changed, _ := answered("")
		tt.change(&changed)
		before, after := rowsOf(rep), rowsOf(changed)
		var got []string
		for _, row := range before {
			if !slices.Contains(after, row) {
				got = append(got, "-"+row)
			}
		}
		for _, row := range after {
			if !slices.Contains(before, row) {
				got = append(got, "+"+row)
			}
		}
		if got := strings.Join(got, " "); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

// Each page asks for the links of another host, as the browser does, and watches the mesh.
func TestPagesShareCalls(t *testing.T) {
	callsFor := func(pages int) (calls [3]int32) {
		synctest.Test(t, func(t *testing.T) {
			var overviews, events, links atomic.Int32
			sources := Sources{
				Report: func() report.Report { return generated(2, 2, 0) },
				Ports:  func() []report.ForwardedPort { return nil },
				Overview: func(context.Context, report.Report) report.Overview {
					overviews.Add(1)
					return report.Overview{}
				},
				Events: func(context.Context, int) []report.Event { events.Add(1); return nil },
				Links:  func(context.Context, string) ([]Link, error) { links.Add(1); return nil, nil },
			}
			rounds, sharedLinks := shareCalls(askInterval, sources.askHosts), shareLinks(sources.Links)

			// Each step of a page takes a little time, as it does in reality.
			const step = time.Millisecond
			ctx, cancel := context.WithTimeout(t.Context(), 29500*time.Millisecond)
			defer cancel()
			var open sync.WaitGroup
			for range pages {
				open.Go(func() {
					_ = watchViewModel(sources.privilegedView(rounds))(ctx, func(any) error { time.Sleep(step); return nil })
				})
				open.Go(func() {
					for ; ctx.Err() == nil; time.Sleep(linksInterval + step) {
						_, _ = collectLinks(ctx, sharedLinks, []string{"peer"})
					}
				})
				time.Sleep(470 * time.Millisecond)
			}
			open.Wait()

			// Nothing is asked once the pages are closed.
			time.Sleep(time.Hour)
			calls = [3]int32{overviews.Load(), events.Load(), links.Load()}
		})
		return calls
	}

	for pages, want := range map[int][3]int32{0: {}, 1: {10, 10, 6}, 10: {10, 10, 6}} {
		if got := callsFor(pages); got != want {
			t.Errorf("%d pages cause %v calls for overviews, events and links, want %v", pages, got, want)
		}
	}
}

func TestSilentHostDelaysNoUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seconds, silence := 0, make(chan struct{})
		defer close(silence)
		sources := Sources{
			Report:   func() report.Report { return report.Report{Router: report.Router{ID: "self"}} },
			Ports:    func() []report.ForwardedPort { return []report.ForwardedPort{{At: fmt.Sprint(seconds)}} },
			Overview: func(context.Context, report.Report) report.Overview { <-silence; return report.Overview{} },
			Events:   func(context.Context, int) []report.Event { return nil },
		}

		view := sources.privilegedView(shareCalls(askInterval, sources.askHosts))
		for ; seconds < 10; seconds++ {
			if m := view(); m.Ports[0].At != fmt.Sprint(seconds) || m.Incomplete == "" {
				t.Errorf("after %d s, the page has the ports %v and the note %q", seconds, m.Ports, m.Incomplete)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestSharedCallsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := shareCalls(time.Second, strings.ToUpper)
		for i := range maxSharedCalls {
			calls.join(fmt.Sprint(i))
		}
		if calls.join("0") == nil || calls.join("another") != nil {
			t.Error("at the limit, a known call must be shared, and a new one refused")
		}

		time.Sleep(2 * time.Second)
		if calls.join("another") == nil {
			t.Error("a call is refused after the others have expired")
		}
		time.Sleep(2 * time.Second)
	})
}
