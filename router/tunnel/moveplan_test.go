package tunnel

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh"
)

// places are a peer's endpoints, with the tunnel MTU of the local route to each.
var places = map[string]struct {
	at  netip.AddrPort
	mtu int
}{
	"lan":     {netip.MustParseAddrPort("192.168.1.2:6783"), 1420},
	"private": {netip.MustParseAddrPort("10.0.0.2:6783"), 1370},
	"public":  {netip.MustParseAddrPort("192.0.2.2:6783"), 1420},
	"vpn":     {netip.MustParseAddrPort("100.64.0.2:6783"), 1200},
	"mesh":    {netip.MustParseAddrPort("10.32.0.9:6783"), 0},
}

// moveWorld polls a movePlan once a second, as Manager does.
type moveWorld struct {
	plan     movePlan
	second   int
	at       string // empty: the tunnel does not work
	record   mesh.Record
	release  string
	tcp, udp []string // where the peer proves its identity
	carries  []string // where a handshake completes
	verified []string
	attempts []string // "SECOND PLACE"
}

func (w *moveWorld) advertise(names ...string) {
	w.record.Endpoints = nil
	for _, name := range names {
		w.record.Endpoints = append(w.record.Endpoints, places[name].at)
	}
}

// restart restarts the peer's router with other addresses.
func (w *moveWorld) restart(names ...string) {
	w.record.BootNonce++
	w.advertise(names...)
}

func (w *moveWorld) open(names ...string) { w.tcp, w.udp, w.carries = names, names, names }

// outage breaks the tunnel for 20 s, after which it works at some place.
func (w *moveWorld) outage(then string) {
	w.at = ""
	w.pass(20)
	w.at = then
}

func placeOf(a netip.Addr) string {
	for name, p := range places {
		if p.at.Addr() == a {
			return name
		}
	}
	return ""
}

func (w *moveWorld) pass(seconds int) {
	for range seconds {
		w.poll(time.Unix(int64(1e9+w.second), 0))
		w.second++
	}
}

func (w *moveWorld) poll(now time.Time) {
	from := places[w.at]
	if w.at == "" {
		w.plan.recordFailure(now)
	} else {
		w.plan.recordWorking(now, from.at, from.mtu)
	}
	w.plan.recordAdvertised(now, w.record, w.release)

	candidates, _ := w.plan.startVerification(now, w.record.Endpoints, func(a netip.Addr) int { return places[placeOf(a)].mtu })
	for _, to := range candidates {
		name := placeOf(to.Addr())
		w.verified = append(w.verified, name)
		udp := slices.Contains(w.udp, name)
		if !udp && !slices.Contains(w.tcp, name) {
			continue
		}
		if w.plan.claimAttempt(now, from.at, to, udp) {
			w.attempts = append(w.attempts, fmt.Sprint(w.second, " ", name))
			if slices.Contains(w.carries, name) {
				w.at = name
			}
		}
		return
	}
}

// Each story begins at second 100 of a tunnel that has worked at its first place, and lasts until second 1,500.
func TestMovePlan(t *testing.T) {
	for _, tc := range []struct {
		name, first string
		story       func(*moveWorld)
		attempts    string
		verified    string // the places, each once
		last        string
	}{
		{"a healthy path stays", "public", func(*moveWorld) {}, "", "", "public"},
		{"a path that was always narrow stays", "vpn", func(w *moveWorld) { w.outage("vpn") }, "", "", "vpn"},
		{"a failure leads to another wide path", "lan", func(w *moveWorld) { w.outage("private") }, "", "", "private"},
		{"a failure leads to a narrow path", "lan", func(w *moveWorld) { w.outage("vpn") }, "130 lan", "lan", "lan"},
		{"a last packet arrives on the wide path", "lan", func(w *moveWorld) {
			w.outage("lan")
			w.pass(2)
			w.at = "vpn"
		}, "132 lan", "lan", "lan"},
		{"the peer has chosen the narrow path", "lan", func(w *moveWorld) { w.at = "vpn" }, "", "", "vpn"},
		{"the other host goes first", "lan", func(w *moveWorld) {
			w.plan.lag = higherKeyLag
			w.outage("vpn")
			w.pass(12)
			w.at = "lan"
		}, "", "", "lan"},
		{"the repair comes late", "lan", func(w *moveWorld) {
			w.open("public", "private")
			w.outage("vpn")
			w.pass(1000)
			w.open("lan")
		}, "1120 lan", "lan", "lan"},
		{"there is no repair", "lan", func(w *moveWorld) {
			w.open("public", "private")
			w.outage("vpn")
		}, "", "lan", "vpn"},
		{"only UDP passes", "lan", func(w *moveWorld) {
			w.tcp = nil
			w.outage("vpn")
		}, "130 lan", "lan", "lan"},
		{"only TCP passes", "lan", func(w *moveWorld) {
			w.udp, w.carries = nil, nil
			w.outage("vpn")
		}, "130 lan, 145 lan, 205 lan, 445 lan, 1045 lan", "lan", "vpn"},
		{"UDP is repaired during a long pause", "lan", func(w *moveWorld) {
			w.udp, w.carries = nil, nil
			w.outage("vpn")
			w.pass(380)
			w.open("lan")
		}, "130 lan, 145 lan, 205 lan, 445 lan, 505 lan", "lan", "lan"},
		{"probes pass, but WireGuard does not", "lan", func(w *moveWorld) {
			w.carries = nil
			w.outage("vpn")
		}, "130 lan, 145 lan, 205 lan, 445 lan, 1045 lan", "lan", "vpn"},
		{"the wide path fails after each return", "lan", func(w *moveWorld) {
			for w.second < 1400 {
				if w.at == "lan" {
					w.outage("vpn")
				}
				w.pass(2)
			}
		}, "130 lan, 162 lan, 224 lan, 466 lan, 1068 lan", "lan", "vpn"},
		{"outages are minutes apart", "lan", func(w *moveWorld) {
			for range 5 {
				w.outage("vpn")
				w.pass(180)
			}
		}, "130 lan, 330 lan, 530 lan, 730 lan, 930 lan", "lan", "lan"},
		{"another wide path has become the usual one", "lan", func(w *moveWorld) {
			w.outage("public")
			w.pass(60)
			w.outage("vpn")
		}, "210 public", "public", "public"},
		{"the wide address is withdrawn meanwhile", "lan", func(w *moveWorld) {
			w.outage("vpn")
			w.pass(2)
			w.restart("vpn")
		}, "", "", "vpn"},

		{"the address in use is withdrawn", "public", func(w *moveWorld) { w.restart("private") }, "110 private", "private", "private"},
		{"both addresses are listed", "lan", func(w *moveWorld) { w.restart("public", "lan") }, "", "", "lan"},
		{"the address was never advertised", "public", func(w *moveWorld) {
			w.advertise("lan")
			w.pass(1)
			w.restart("private")
		}, "", "", "public"},
		{"an upgrade advertises other addresses", "public", func(w *moveWorld) {
			w.release = "next"
			w.restart("private")
		}, "", "", "public"},
		{"the last record had no room for the release", "public", func(w *moveWorld) {
			w.release = ""
			w.pass(1)
			w.release = "this"
			w.restart("private")
		}, "111 private", "private", "private"},
		{"an address disappears without a restart", "public", func(w *moveWorld) { w.advertise("private") }, "", "", "public"},
		{"a port mapping is renewed after a restart", "public", func(w *moveWorld) {
			w.restart("lan")
			w.pass(5)
			w.advertise("lan", "public")
		}, "", "", "public"},
		{"the new address does not answer", "public", func(w *moveWorld) {
			w.open("public")
			w.restart("private")
			w.pass(200)
			w.open("private")
		}, "", "private", "public"},
		{"the new address carries no tunnel", "public", func(w *moveWorld) {
			w.carries = nil
			w.restart("private")
			w.pass(200)
			w.restart("private")
		}, "110 private, 125 private, 185 private", "private", "public"},
		{"the second new address works", "public", func(w *moveWorld) {
			w.carries = []string{"lan"}
			w.restart("private", "lan")
		}, "110 private, 125 lan", "lan private", "lan"},
		{"a wrong address is corrected", "public", func(w *moveWorld) {
			w.open("private")
			w.restart("lan")
			w.pass(200)
			w.restart("private")
		}, "310 private", "lan private", "private"},
		{"a narrow address is no substitute for a wide one", "public", func(w *moveWorld) {
			w.open("vpn")
			w.restart("vpn", "lan")
		}, "", "lan", "public"},
		{"only a narrow address is left", "lan", func(w *moveWorld) { w.restart("vpn") }, "110 vpn", "vpn", "vpn"},
		{"the new address is routed into the mesh", "public", func(w *moveWorld) { w.restart("mesh") }, "", "", "public"},
		{"a narrow address is withdrawn", "vpn", func(w *moveWorld) { w.restart("lan") }, "110 lan", "lan", "lan"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			all := []string{"public", "private", "lan", "vpn", "mesh"}
			w := &moveWorld{at: tc.first, release: "this"}
			w.restart(all...)
			w.open(all...)
			w.pass(100)

			tc.story(w)
			w.pass(1500 - w.second)
			slices.Sort(w.verified)
			attempts := strings.Join(w.attempts, ", ")
			verified := strings.Join(slices.Compact(w.verified), " ")
			if attempts != tc.attempts || verified != tc.verified || w.at != tc.last {
				t.Errorf("attempts %q, verified %q, ends at %s; want %q, %q, %s", attempts, verified, w.at, tc.attempts, tc.verified, tc.last)
			}
		})
	}
}
