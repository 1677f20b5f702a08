package diagnostics

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"weft/docker"
)

func TestAmbiguousNames(t *testing.T) {
	const advice = "app (app.proxy or app.wiki_default)"
	const home, away = "10.40.1.2", "10.40.2.2"
	members := map[string]bool{"member": true, "replica": true} // own has no label
	for name, tt := range map[string]struct {
		inProject        int // how many of the two networks are
		onFirst, onProxy string
		answer, want     string
	}{
		"a private service":                 {1, "own", "stranger", home, ""},
		"its virtual IP":                    {1, "own", "stranger", "250.40.1.1", ""},
		"a service on both networks":        {1, "own twin", "twin own own", home + " " + away, ""},
		"a service on both, and a stranger": {1, "own", "own stranger", home + " " + away, advice},
		"only a stranger":                   {1, "", "stranger", away, ""},
		"an internal bridge loses":          {1, "own", "stranger", away, advice},
		"the project shares its network":    {2, "own", "stranger", home, advice},
		"a member on a shared network":      {2, "member", "stranger", home, ""},
		"a member on an external network":   {0, "member", "stranger", home, ""},
		"a member on both, and a stranger":  {1, "member", "member stranger", home, ""},
		"a stranger on the own network":     {1, "stranger", "member", away, ""},
		"a stranger hides a member":         {1, "stranger", "member", home, advice},
		"a member on each":                  {1, "member", "replica", home + " " + away, advice},
		"no answer":                         {1, "own", "stranger", "", advice},
		"without Compose":                   {0, "own", "stranger", home, advice},
	} {
		networks := []clientNetwork{
			{"wiki_default", netip.MustParsePrefix("10.40.1.0/24"), tt.inProject > 0, map[string][]string{"app": strings.Fields(tt.onFirst)}},
			{"proxy", netip.MustParsePrefix("10.40.2.0/24"), tt.inProject > 1, map[string][]string{"app": strings.Fields(tt.onProxy)}},
		}
		resolve := func(string) (addrs []netip.Addr) {
			for a := range strings.FieldsSeq(tt.answer) {
				addrs = append(addrs, netip.MustParseAddr(a))
			}
			return addrs
		}

		if got := strings.Join(ambiguousNames(networks, members, resolve), ", "); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestLoneReplicaMeansItsOwnProject(t *testing.T) {
	self := docker.Container{Networks: []docker.Network{
		{Addr: netip.MustParsePrefix("10.40.2.7/24")},
		{Addr: netip.MustParsePrefix("10.40.1.7/24"), InProject: true},
	}}
	answer := []netip.Addr{netip.MustParseAddr("10.40.2.7"), netip.MustParseAddr("10.40.2.8")}
	if got := fmt.Sprint(onProjectNetwork(self, answer)); got != "[10.40.1.7 10.40.2.8]" {
		t.Errorf("got %s, want only its own address replaced", got)
	}
}
