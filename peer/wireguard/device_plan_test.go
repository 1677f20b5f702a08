package wireguard

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"weft/peer"
)

// config parses "A psk=1 at=192.0.2.1:1 ka=25 10.0.0.0/8 …", in which the letter stands for the key.
func config(s string) PeerConfig {
	f := strings.Fields(s)
	cfg := PeerConfig{PublicKey: letter(f[0])}
	for _, w := range f[1:] {
		switch name, v, _ := strings.Cut(w, "="); name {
		case "psk":
			cfg.PresharedKey = letter(v)
		case "at":
			cfg.Endpoint = netip.MustParseAddrPort(v)
		case "ka":
			cfg.Keepalive, _ = time.ParseDuration(v + "s")
		default:
			cfg.AllowedIPs = append(cfg.AllowedIPs, netip.MustParsePrefix(w))
		}
	}
	return cfg
}

func configs(lines string) (out []PeerConfig) {
	for l := range strings.Lines(lines) {
		l = strings.TrimSpace(l)
		if l != "" {
			out = append(out, config(l))
		}
	}
	return out
}

func letter(s string) peer.Key { return peer.Key{0: s[0]} }

// words replaces each key with its letter.
func words(s string) string {
	for c := 'A'; c <= 'Z'; c++ {
		s = strings.ReplaceAll(s, letter(string(c)).String(), string(c))
	}
	return s
}

func TestPlan(t *testing.T) {
	for _, tc := range []struct{ name, have, want, steps string }{
		{"nothing", "", "", ""},
		{"first peer", "",
			"A psk=1 at=192.0.2.1:6783 ka=25 10.32.0.0/13 fd00::1/128",
			"add A psk endpoint 192.0.2.1:6783 keepalive 25s allowed 10.32.0.0/13 fd00::1/128"},
		{"bare peer", "", "A", "add A"},
		{"same, in another order",
			"B 10.0.0.0/8 fd00::/8\nA at=192.0.2.1:1",
			"A at=192.0.2.1:1\nB fd00::/8 10.0.0.0/8", ""},
		{"zero endpoint leaves the learnt one", "A at=192.0.2.9:9", "A", ""},
		{"4-in-6 endpoint is the same", "A at=192.0.2.9:9", "A at=[::ffff:192.0.2.9]:9", ""},
		{"each field alone",
			"A psk=1 at=192.0.2.1:1 ka=25\nB psk=1 ka=25\nC at=192.0.2.1:1\nD ka=25",
			"A psk=2 at=192.0.2.1:1 ka=25\nB ka=25\nC at=192.0.2.2:2\nD",
			"update A psk\nupdate B psk off\nupdate C endpoint 192.0.2.2:2\nupdate D keepalive 0s"},
		{"a third host joins", "A 10.32.0.0/13\nB 10.40.0.0/13", "A 10.32.0.0/13\nB 10.40.0.0/13\nC",
			"add C"},
		{"unwanted peer", "A 10.0.0.0/8\nB", "B", "remove A"},
		{"add before remove", "A 10.0.0.0/8", "B 10.0.0.0/8", "add B allowed 10.0.0.0/8\nremove A"},
		{"move: the taker takes, the giver is not touched",
			"A 10.32.0.0/14 10.36.0.0/14\nB",
			"A 10.32.0.0/14\nB 10.36.0.0/14",
			"update B allowed 10.36.0.0/14"},
		{"swap", "A 10.0.0.0/9\nB 10.128.0.0/9", "A 10.128.0.0/9\nB 10.0.0.0/9",
			"update A allowed 10.128.0.0/9\nupdate B allowed 10.0.0.0/9"},
		{"split: the halves are there before the whole goes",
			"A 10.32.0.0/13\nB",
			"A 10.32.0.0/14\nB 10.36.0.0/14",
			"update A allowed 10.32.0.0/14\nupdate B allowed 10.36.0.0/14\ndrop allowed 10.32.0.0/13"},
		{"granted to this host: nobody's, the rest stays",
			"A 10.32.0.0/14 10.36.0.0/14\nB 10.40.0.0/14 10.44.0.0/14",
			"A 10.32.0.0/14\nB 10.44.0.0/14",
			"drop allowed 10.36.0.0/14 10.40.0.0/14"},
		{"what a removed peer had needs no drop", "A 10.32.0.0/14\nB", "B", "remove A"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var got []string
			for _, s := range planSteps(sortedStates(configs(tc.have)), sortedStates(configs(tc.want))) {
				got = append(got, words(s.String()))
			}
			if d := cmp.Diff(tc.steps, strings.Join(got, "\n")); d != "" {
				t.Errorf("plan (-want +got):\n%s", d)
			}
		})
	}
}

// model simulates what each step does to the peers of a WireGuard device.
type model map[peer.Key]PeerConfig

func (m model) do(s deviceStep) {
	take := func(from peer.Key) {
		c := m[from]
		c.AllowedIPs = slices.DeleteFunc(slices.Clone(c.AllowedIPs), func(p netip.Prefix) bool { return slices.Contains(s.allowedIPs, p) })
		m[from] = c
	}
	for k := range m {
		if len(s.allowedIPs) > 0 {
			take(k)
		}
	}

	switch s.verb {
	case stepRemove:
		delete(m, s.key)
	case stepAdd, stepUpdate:
		c := m[s.key]
		c.PublicKey = s.key
		if s.psk != nil {
			c.PresharedKey = *s.psk
		}
		if s.endpoint.IsValid() {
			c.Endpoint = s.endpoint
		}
		if s.keepalive != nil {
			c.Keepalive = *s.keepalive
		}
		c.AllowedIPs = append(c.AllowedIPs, s.allowedIPs...)
		m[s.key] = c
	}
}

// lookup returns the peer to which a packet for a is routed.
func (m model) lookup(a netip.Addr) (owner peer.Key) {
	best := -1
	for k, c := range m {
		for _, p := range c.AllowedIPs {
			if p.Contains(a) && p.Bits() > best {
				owner, best = k, p.Bits()
			}
		}
	}
	return owner
}

func genConfigs(t *rapid.T, label string) []PeerConfig {
	var out []PeerConfig
	used := make(map[netip.Prefix]bool)
	for _, l := range rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"A", "B", "C", "D"}), 0, 4, rapid.ID[string]).Draw(t, label) {
		c := PeerConfig{PublicKey: letter(l), Keepalive: time.Duration(rapid.IntRange(0, 1).Draw(t, "ka")) * 25 * time.Second}
		if rapid.Bool().Draw(t, "psk") {
			c.PresharedKey = letter("1")
		}
		for range rapid.IntRange(0, 4).Draw(t, "n") {
			p := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(rapid.IntRange(0, 7).Draw(t, "o") << 5)}), rapid.IntRange(8, 11).Draw(t, "bits")).Masked()
			if !used[p] {
				used[p] = true
				c.AllowedIPs = append(c.AllowedIPs, p)
			}
		}
		out = append(out, c)
	}
	return out
}

// After the steps, the device is in the desired state and a second plan is empty. An address that has an owner before
// and after has one at every step.
func TestPlanModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		have, want := sortedStates(genConfigs(t, "have")), sortedStates(genConfigs(t, "want"))
		start := func(ps []peerState) model {
			m := make(model)
			for _, p := range ps {
				m[p.PublicKey] = p.PeerConfig
			}
			return m
		}

		device, before, after := start(have), start(have), start(want)
		for _, s := range planSteps(have, want) {
			device.do(s)
			for i := range 8 {
				a := netip.AddrFrom4([4]byte{10, byte(i << 5), 0, 1})
				old, now, new := before.lookup(a), device.lookup(a), after.lookup(a)
				// A third peer may own it briefly: one that gets a prefix, part of which another
				// peer gets in a later step.
				if now.IsZero() && !old.IsZero() && !new.IsZero() {
					t.Fatalf("%s: %s had no peer while it moved from %v to %v", words(s.String()), a, old, new)
				}
			}
		}

		end := maps.Clone(device)
		var again []PeerConfig
		for _, c := range end {
			again = append(again, c)
		}
		states := sortedStates(again)
		// The generated configurations have no endpoints.
		for i := range states {
			states[i].Endpoint = netip.AddrPort{}
		}
		if d := cmp.Diff(want, states, cmp.AllowUnexported(peerState{}), cmp.Comparer(func(a, b netip.Prefix) bool { return a == b }),
			cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b }), cmp.Comparer(func(a, b []netip.Prefix) bool { return slices.Equal(a, b) })); d != "" {
			t.Fatalf("peers after applying the plan (-want +got):\n%s", words(d))
		}

		if steps := planSteps(states, want); len(steps) > 0 {
			t.Fatalf("a second plan has the steps %v, want none", steps)
		}
	})
}
