package webui

import (
	"context"
	"reflect"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

// justStarted returns the report of a router that has just started, and has no tunnel to its peer in the given state.
func justStarted(state string) report.Report {
	r := generated(2, 2, 0)
	r.Router.Notices, r.Router.JustStarted = nil, true
	r.Router.Peers[1].State = state
	r.Router.Connections[0].State, r.Router.Connections[0].Error = report.StateConnecting, "no handshake yet"
	for i, e := range r.DNS.Entries {
		r.DNS.Entries[i].Hidden = e.Peer != r.Router.ID
	}
	return r
}

func TestOnlyAwaitedHostsAreSpared(t *testing.T) {
	for state, want := range map[string]string{
		report.PeerUnseen: "",
		report.PeerAlive:  "",
		report.PeerFailed: "fra-01 is unreachable; search has no replica",
		report.PeerLeft:   "fra-01 is stopped; search has no replica",
	} {
		if got := viewModelOf(justStarted(state)).Outage; got != want {
			t.Errorf("with a host that is %s, the outage is %q, want %q", state, got, want)
		}
	}
}

// The router has run for long, and hears of a new member before it has a tunnel to it.
func TestJoiningHostIsNoOutage(t *testing.T) {
	const outage = "fra-01 is unreachable; search has no replica"
	for name, tt := range map[string]struct {
		state  string
		joined int // the index of the new member
		want   string
	}{
		"it joins":           {report.PeerAlive, 1, ""},
		"it joins and fails": {report.PeerFailed, 1, outage},
		"another host joins": {report.PeerAlive, 0, outage},
	} {
		r := justStarted(tt.state)
		r.Router.JustStarted, r.Router.Peers[tt.joined].JustJoined = false, true
		if got := viewModelOf(r).Outage; got != tt.want {
			t.Errorf("%s: the outage is %q, want %q", name, got, tt.want)
		}
	}
}

// A host that has not been seen yet is not unreachable, until the router has had the time to reach it.
func TestUnseenHostIsConnecting(t *testing.T) {
	atEachWidth(t, justStarted(report.PeerUnseen), func(t *testing.T, ctx context.Context, r *router) {
		const noOutage = ` && !/unreachable|no replica/.test(document.body.innerText)`
		browser.Await(t, ctx, row("hosts", "fra-01")+`.includes("connecting")`+noOutage)
		browser.Do(t, ctx, chromedp.Click("#tabs .containers"))
		browser.Await(t, ctx, row("containers", "fra-01")+`?.includes("unknown")`+noOutage)

		later := justStarted(report.PeerUnseen)
		later.Router.JustStarted = false
		r.report.Store(&later)
		browser.Await(t, ctx, banner+` === "fra-01 is unreachable; search has no replica"`)
	})
}

// Only the containers of a host that may yet connect are spared, and the report is unchanged for other readers.
func TestAwaitedHostsContainersAreUnknown(t *testing.T) {
	for name, tt := range map[string]struct {
		edit                  func(*report.Report)
		hidden, healthUnknown bool
	}{
		"without a tunnel": {edit: func(*report.Report) {}, healthUnknown: true},
		"with a tunnel":    {edit: func(r *report.Report) { r.Router.Peers[0].Established = true }},
		"after an error":   {edit: func(r *report.Report) { r.Router.Peers[0].Error = "refused" }, hidden: true},
		"this host":        {edit: func(r *report.Report) { r.Router.Peers[0].Self = true }, hidden: true},
		"long after start": {edit: func(r *report.Report) { r.Router.JustStarted = false }, hidden: true},
	} {
		build := func() report.Report {
			r := justStarted(report.PeerAlive)
			r.Router.Peers = []report.Peer{{ID: "peer", State: report.PeerAlive}}
			r.DNS.Entries[0].Peer, r.DNS.Entries[0].Hidden = "peer", true
			tt.edit(&r)
			return r
		}
		original, want := build(), build()
		got := withAwaitedUnknown(original)
		if hidden, unknown := got.DNS.Entries[0].Hidden, got.Router.Peers[0].RouterDown; hidden != tt.hidden || unknown != tt.healthUnknown {
			t.Errorf("%s: hidden: %t, of unknown health: %t; want %t and %t", name, hidden, unknown, tt.hidden, tt.healthUnknown)
		}
		if original.Router.Peers[0].RouterDown || !reflect.DeepEqual(original.DNS.Entries, want.DNS.Entries) {
			t.Errorf("%s: the original report has changed", name)
		}
	}

	if got := withAwaitedUnknown(report.Report{Router: report.Router{JustStarted: true}}); got.DNS != nil {
		t.Errorf("a report without DNS has got %+v", got.DNS)
	}
}
