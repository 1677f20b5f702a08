package webui

import (
	"context"
	"fmt"
	"net/netip"
	"testing"

	"github.com/chromedp/chromedp"

	"weft/api/report"
	"weft/dev/browser"
)

func TestAlarm(t *testing.T) {
	type replica struct{ unhealthy, inGrace, hidden bool }
	var (
		healthy     = replica{}
		failing     = replica{unhealthy: true}
		starting    = replica{unhealthy: true, inGrace: true}
		unreachable = replica{hidden: true}
	)

	for name, tt := range map[string]struct {
		replicas      []replica
		banner, alarm bool
	}{
		"healthy":                     {replicas: []replica{healthy}},
		"one of two fails":            {replicas: []replica{healthy, failing}},
		"starting or stopping":        {replicas: []replica{starting}, banner: true},
		"failing":                     {replicas: []replica{failing}, banner: true, alarm: true},
		"failing, and another starts": {replicas: []replica{failing, starting}, banner: true, alarm: true},
		"lost":                        {replicas: []replica{unreachable}, banner: true, alarm: true},
	} {
		r := generated(3, 0, 0)
		for i, state := range tt.replicas {
			r.DNS.Entries = append(r.DNS.Entries, report.DNSEntry{
				Name:      "db",
				Address:   netip.AddrFrom4([4]byte{10, 32, 0, byte(i + 1)}),
				Container: fmt.Sprint("c", i),
				Peer:      r.Router.Peers[i+1].ID,
				Hidden:    state.hidden,
				Unhealthy: state.unhealthy,
				InGrace:   state.inGrace,
			})
		}

		m := viewModelOf(r)
		if text := m.Outage + m.Unhealthy; (text != "") != tt.banner || m.Alarm != tt.alarm {
			t.Errorf("%s: banner %q, alarm %t; want a banner: %t, alarm %t", name, text, m.Alarm, tt.banner, tt.alarm)
		}
	}
}

func TestFailingServiceLeadsTheBanner(t *testing.T) {
	failing := generated(2, 3, 0)
	failing.Router.Notices = nil
	for i := range 2 {
		failing.DNS.Entries[i].Name, failing.DNS.Entries[i].Unhealthy = "ledger", true
	}

	atEachWidth(t, failing, func(t *testing.T, ctx context.Context, r *router) {
		browser.Await(t, ctx, banner+` === "ledger has no healthy replica" && !document.querySelector("#notices.calm")`)
		for _, list := range []string{"containers", "services"} {
			browser.Do(t, ctx, chromedp.Click("#tabs ."+list))
			color := func(state string) string {
				return `getComputedStyle(document.querySelector("#` + list + ` .` + state + ` .state")).color`
			}
			browser.Await(t, ctx, color("unhealthy")+" !== "+color("healthy"))
		}

		r.report.Store(new(generated(2, 3, 0)))
		browser.Await(t, ctx, `!`+banner+`.includes("ledger")`)
	})
}
