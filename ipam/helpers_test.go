package ipam

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

var pfx = netip.MustParsePrefix

// host returns owner number n; 0 is the zero HostID.
func host(n int) HostID {
	if n == 0 {
		return HostID{}
	}
	return HostID{0: byte(n), 9: 1}
}

// grant parses "10.32.0.0/13 v2 A B", a grant from A to B. "-" is the zero HostID.
func grant(t testing.TB, s string) Grant {
	t.Helper()
	fields := strings.Fields(s)
	if len(fields) != 4 {
		t.Fatalf("grant %q: want prefix, version, from, to", s)
	}

	var g Grant
	if _, err := fmt.Sscanf(fields[1], "v%d", &g.Version); err != nil {
		t.Fatal(err)
	}
	name := func(s string) HostID {
		if s == "-" {
			return HostID{}
		}
		return host(int(s[0]-'A') + 1)
	}
	g.Prefix, g.From, g.To = pfx(fields[0]), name(fields[2]), name(fields[3])
	return g
}

func letter(o HostID) string {
	if o.IsZero() {
		return "-"
	}
	return string(rune('A' + o[0] - 1))
}

// show formats a ring with one part per line.
func show(r *Ring) string {
	var b strings.Builder
	for _, p := range r.Blocks() {
		fmt.Fprintf(&b, "%v %s v%d\n", p.Prefix, letter(p.Owner), p.Version)
	}
	return b.String()
}

func lines(s string) string {
	var out []string
	for l := range strings.Lines(s) {
		l = strings.TrimSpace(l)
		if l != "" {
			out = append(out, l)
		}
	}
	return strings.Join(out, "\n")
}

func grants(t testing.TB, s string) []Grant {
	t.Helper()
	var gs []Grant
	for l := range strings.Lines(s) {
		if strings.TrimSpace(l) != "" {
			gs = append(gs, grant(t, l))
		}
	}
	return gs
}

// addrs returns all addresses of a small prefix.
func addrs(p netip.Prefix) []netip.Addr {
	var out []netip.Addr
	for a := p.Addr(); p.Contains(a); a = a.Next() {
		out = append(out, a)
	}
	return out
}

func none(netip.Prefix) bool { return false }

// usedIn returns a used callback for Donate.
func usedIn(as ...string) func(netip.Prefix) bool {
	return func(p netip.Prefix) bool {
		return slices.ContainsFunc(as, func(a string) bool { return p.Contains(netip.MustParseAddr(a)) })
	}
}

func lineSeq(s string) func(func(string) bool) {
	return func(yield func(string) bool) {
		for l := range strings.Lines(s) {
			l = strings.TrimSpace(l)
			if l != "" && !yield(l) {
				return
			}
		}
	}
}
