package accessrule

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/host"
)

const domain = "weft.local"

func describe(rules Rules) string {
	var all []string
	for _, r := range rules {
		source := r.Name
		if source == "" {
			source = r.Net.String()
		}
		all = append(all, fmt.Sprintf("%s %d:%d-%d", source, r.Proto, r.First, r.Last))
	}
	return strings.Join(all, "; ")
}

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"":                             "",
		" , ":                          "",
		"api":                          "api.weft.local. 0:0-0",
		"api:5432,laptop:5432,":        "api.weft.local. 6:5432-5432; laptop.weft.local. 6:5432-5432",
		" API : 80 - 89 / UDP ,\n Web": "api.weft.local. 17:80-89; web.weft.local. 0:0-0",
		`"api:1/tcp"`:                  "api.weft.local. 6:1-1",
		"api/udp":                      "api.weft.local. 17:0-65535",
		"Api.Weft.Local.:65535":        "api.weft.local. 6:65535-65535",
		"pod.default,my_app-1":         "pod.default 0:0-0; my_app-1.weft.local. 0:0-0",
		"10.32.1.0 / 24:53/udp":        "10.32.1.0/24 17:53-53",
		"10.32.1.0/24/udp,10.32.0.9":   "10.32.1.0/24 17:0-65535; 10.32.0.9/32 0:0-0",
		"*:80,*":                       "0.0.0.0/0 6:80-80; 0.0.0.0/0 0:0-0",
		"Published:80":                 "published 6:80-80",
		"Laptop.Weft.Internal:80":      "laptop.weft.local. 6:80-80",
		"pod.default.weft.internal.":   "pod.default.weft.local. 0:0-0",
		"published.weft.local":         "published.weft.local. 0:0-0",
	} {
		rules, err := Parse(text, domain)
		if got := describe(rules); err != nil || got != want {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestParseRejects(t *testing.T) {
	for text, want := range map[string]string{
		"web,api:80,443":                 `rule "443": the source is missing`,
		":80":                            "the source is missing",
		"/udp":                           "the source is missing",
		"api:":                           "expected a port",
		"api:0":                          "expected a port",
		"api:65536":                      "expected a port",
		"api:http":                       "expected a port",
		"api:54 32":                      "expected a port",
		"api:+80":                        "expected a port",
		"api:1-2-3":                      "expected a port",
		"api:90-80":                      "ends before it begins",
		"api:80/sctp":                    "must be tcp or udp",
		"api/icmp":                       "no protocol but tcp or udp",
		"api:80 web:80":                  "separate rules with commas",
		"fd00::/8":                       "only IPv4",
		"api web":                        `contains ' '`,
		"api;web":                        `contains ';'`,
		"*.api":                          `contains '*'`,
		"example.com.":                   "outside the domain",
		"10.32.0.300":                    "an IPv4 address",
		"10.32.0":                        "an IPv4 address",
		"10.32.0.0/33":                   "an IPv4 address",
		"10.32.0.5/12":                   "write 10.32.0.5 for the address, or 10.32.0.0/12 for its network",
		strings.Repeat("a", 300):         "longer than",
		strings.Repeat("a,", MaxRules+1): "more than 4096 rules",
		strings.Repeat(" ", MaxLength+1): "longer than",
	} {
		if rules, err := Parse(text, domain); err == nil || !strings.Contains(err.Error(), want) || rules != nil {
			t.Errorf("%.40q: got %q, %v; want an error with %q", text, describe(rules), err, want)
		}
	}
}

// A rule's text, which doctor shows, means the same as the rule.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{"api:5432, Web", "10.32.1.0/24:1-9/udp,*:80", "published/udp", "a:b:c", "'x.y'", "::/0"} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		rules, err := Parse(text, domain)
		if err != nil {
			return
		}
		for _, r := range rules {
			if again, err := Parse(r.Text, domain); err != nil || !slices.Equal(again, Rules{r}) {
				t.Errorf("%q became %+v, and then %+v, %v", text, r, again, err)
			}
		}
		if _, ok := rules.Compile(func(string) []netip.Addr { return nil }, target, 1<<30); !ok {
			t.Errorf("%q does not compile", text)
		}
	})
}

var target = netip.MustParseAddr("10.32.9.9")

func covers(g host.AllowRule, source netip.Addr, proto uint8, port uint16) bool {
	return g.FirstSource.Addr().Compare(source) <= 0 && source.Compare(g.LastSource.Addr()) <= 0 &&
		Ports{g.Proto, g.FirstPort, g.LastPort}.Contains(proto, port)
}

// The permits cover exactly the connections that a rule allows, and those of one source do not overlap.
func TestCompileAgreesWithMatch(t *testing.T) {
	addrs := []netip.Addr{netip.IPv4Unspecified(), netip.MustParseAddr("255.255.255.255")}
	for i := range 17 {
		addrs = append(addrs, netip.AddrFrom4([4]byte{10, 32, 0, byte(i)}))
	}
	ports := []uint16{1, 2, 3, 4, 5, 65534, 65535}

	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		addr := func() netip.Addr { return addrs[random.IntN(len(addrs))] }
		names := map[string][]netip.Addr{"a.weft.local.": {addr(), addr(), addr()}, "b.weft.local.": {addr()}, Published: {addr()}}
		resolve := func(name string) []netip.Addr { return names[name] }
		var text []string
		for range random.IntN(8) {
			net := netip.PrefixFrom(addr(), 28+random.IntN(5)).Masked().String()
			first, last := ports[random.IntN(len(ports))], ports[random.IntN(len(ports))]
			text = append(text, []string{"a", "b", "absent", Published, "*", net, net}[random.IntN(7)]+
				[]string{"", fmt.Sprint(":", first), fmt.Sprintf(":%d-%d", min(first, last), max(first, last))}[min(random.IntN(6), 2)]+
				[]string{"", "", "/udp"}[random.IntN(3)])
		}
		rules, err := Parse(strings.Join(text, ","), domain)
		if err != nil {
			t.Fatal(err)
		}

		permits, _ := rules.Compile(resolve, target, 1000)
		for _, source := range addrs {
			for _, proto := range []uint8{1, TCP, UDP} {
				for _, port := range ports {
					n := 0
					sources := map[[2]host.IPv4]bool{}
					for _, g := range permits {
						if covers(g, source, proto, port) {
							n++
							sources[[2]host.IPv4{g.FirstSource, g.LastSource}] = true
						}
					}
					if _, allowed := rules.Match(resolve, source, proto, port); n > len(sources) || allowed != (n > 0) {
						t.Fatalf("seed %d, %q: %d permits cover %v to %d:%d, allowed: %t", seed, text, n, source, proto, port, allowed)
					}
				}
			}
		}
	}
}

// A network counts once per port range, even if it contains other networks and named addresses.
func TestCompileCountsNetworksOnce(t *testing.T) {
	text := []string{"api:5432"}
	var api []netip.Addr
	for i := range byte(170) {
		api = append(api, netip.AddrFrom4([4]byte{10, 40, i, 1}))
		text = append(text, fmt.Sprintf("*:%d-%d", 100+3*int(i), 101+3*int(i)), fmt.Sprintf("10.40.%d.0/24:99", i))
	}
	rules, err := Parse(strings.Join(text, ","), domain)
	if err != nil {
		t.Fatal(err)
	}

	if permits, _ := rules.Compile(func(string) []netip.Addr { return api }, target, 1<<30); len(permits) != 3*170 {
		t.Errorf("%d permits, want %d", len(permits), 3*170)
	}
}

func TestCompilePermitsNothingToOtherAddresses(t *testing.T) {
	rules, _ := Parse("*", domain)
	for _, to := range []netip.Addr{{}, netip.IPv6Loopback()} {
		if permits, _ := rules.Compile(nil, to, 1); permits != nil {
			t.Errorf("%v gets %v", to, permits)
		}
	}
}

func TestCompileLimit(t *testing.T) {
	rules, _ := Parse("10.32.0.1:1,10.32.0.1:3,10.32.0.2", domain)
	if permits, ok := rules.Compile(nil, target, 3); !ok || len(permits) != 3 {
		t.Errorf("at the limit: %v, %t", permits, ok)
	}
	if permits, ok := rules.Compile(nil, target, 2); ok || permits != nil {
		t.Errorf("over the limit: %v, %t", permits, ok)
	}
}
