package dnsrewrite

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/dns"
)

func mustParse(t *testing.T, text string) Rules {
	t.Helper()
	rules, err := Parse(strings.Fields(text))
	if err != nil {
		t.Fatal(err)
	}
	return rules
}

func TestMostSpecificRuleWins(t *testing.T) {
	rules := mustParse(t, "*.Home.test=Proxy vpn.home.test.= *.lan.home.test=nas www.test=site www.test=site")
	for name, want := range map[string]string{
		"Photos.HOME.test.": "proxy",
		"a.b.home.test":     "proxy",
		"a.lan.home.test.":  "nas",
		"lan.home.test.":    "proxy",
		"vpn.home.test.":    "",
		"home.test.":        "",
		"myhome.test.":      "",
		"www.test.":         "site",
		"a.www.test.":       "",
		".":                 "",
	} {
		t.Run(name, func(t *testing.T) {
			if got := rules.Target(name); got != want {
				t.Errorf("the target is %q, want %q", got, want)
			}
		})
	}
}

func TestBadRulesAreRefused(t *testing.T) {
	for _, tt := range []struct {
		name  string
		items []string
		want  string
	}{
		{"empty", []string{""}, "is not NAME=SERVICE"},
		{"no target", []string{"a.test"}, "is not NAME=SERVICE"},
		{"no name", []string{"=proxy"}, "empty"},
		{"every name", []string{"*=proxy"}, "contains '*'"},
		{"inner wildcard", []string{"a.*.test=proxy"}, "contains '*'"},
		{"network", []string{"a.test=proxy.shop"}, "not a short name"},
		{"address", []string{"a.test=10.32.0.1"}, "not a short name"},
		{"port", []string{"a.test=proxy:80"}, "contains ':'"},
		{"conflict", []string{"a.test=proxy", "A.test.="}, "two different rules"},
		{"too many", slices.Repeat([]string{"a.test=proxy"}, maxRules+1), "limit of 256"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if _, err := Parse(tt.items); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("the error is %v, want one with %q", err, tt.want)
			}
		})
	}
}

// Accepted rules match their own patterns, and parse to themselves again.
func FuzzParse(f *testing.F) {
	f.Add("*.home.example.com=proxy,vpn.home.example.com=")
	f.Add(" A.test.=Site ,a.test=site")
	f.Add("*.=a,a\\.=b,\u212a.test==")
	f.Fuzz(func(t *testing.T, text string) {
		rules, err := Parse(strings.Split(text, ","))
		if err != nil {
			return
		}

		var items []string
		for pattern, target := range rules {
			items = append(items, pattern+"="+target)
			if got := rules.Target(pattern + "."); got != target {
				t.Errorf("%q gives %s the target %q, want %q", text, pattern, got, target)
			}
		}
		if again, err := Parse(items); err != nil || !maps.Equal(again, rules) {
			t.Errorf("%q gives the rules %v, but those give %v, %v", text, rules, again, err)
		}
	})
}

func TestNoticeNamesTargetsThatNoClientResolves(t *testing.T) {
	edit := dns.NewTable("weft.local.", nil, []dns.Record{
		{Name: "proxy.weft.local.", Addr: netip.MustParseAddr("10.40.1.1"), PrefixLen: 24, ContainerID: "a", Host: "up"},
		{Name: "nas.weft.local.", Addr: netip.MustParseAddr("10.40.1.2"), PrefixLen: 24, ContainerID: "b", Host: "off"},
	}).Edit()
	edit.SetHost("off", dns.HostState{Hidden: true})
	names := edit.Done()
	near, far := []netip.Prefix{netip.MustParsePrefix("10.40.1.9/24")}, []netip.Prefix{netip.MustParsePrefix("10.40.2.9/24")}

	for _, tt := range []struct {
		name, rules string
		clients     [][]netip.Prefix
		want        string
	}{
		{"one client is enough", "a.test=proxy b.test=", [][]netip.Prefix{far, near}, ""},
		{"another network", "a.test=proxy", [][]netip.Prefix{far}, "proxy"},
		{"a typo is named once", "a.test=porxy b.test=porxy", [][]netip.Prefix{near}, "porxy"},
		{"its host is off", "a.test=nas", [][]netip.Prefix{near}, "nas"},
		{"before the first client", "a.test=proxy b.test=porxy", nil, "porxy"},
		{"no rules", "", nil, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := ""
			for _, n := range mustParse(t, tt.rules).Notices(names, tt.clients) {
				_, got, _ = strings.Cut(n.Message, "--dns-rewrite: ")
			}
			if got != tt.want {
				t.Errorf("the notice names %q, want %q", got, tt.want)
			}
		})
	}
}
