package attach

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestReportSelectsContainers(t *testing.T) {
	dockerKey := strings.Repeat("ab", 32)
	podmanKey := "podman:" + strings.Repeat("cd", 32) + ":eth0"
	h := joined(t)
	h.stored(
		&attachment{Key: dockerKey, Name: "weft", Addrs: []netip.Prefix{pfx("10.32.0.1/12")}},
		&attachment{Key: podmanKey, Addrs: []netip.Prefix{pfx("10.32.0.2/12")}},
		&attachment{Key: "netns:/run/netns/blue", Addrs: []netip.Prefix{pfx("10.32.0.3/12")}},
		&attachment{Key: "netns:/run/netns/blue2", Addrs: []netip.Prefix{pfx("10.32.0.4/12")}},
		&attachment{Key: "pid:1234", Addrs: []netip.Prefix{pfx("10.32.0.5/12")}},
		&attachment{Key: ownPrefix + "expose", Addrs: []netip.Prefix{pfx("10.32.0.6/12")}},
		&attachment{Key: ownPrefix + "import:db", Addrs: []netip.Prefix{pfx("10.32.0.7/12")}},
		&attachment{Key: "held:vm1", Addrs: []netip.Prefix{pfx("10.32.0.8/12")}},
	)

	for _, c := range []struct {
		name, only string
		want       []string
	}{
		{"prefix of a Docker ID", "abab", []string{dockerKey}},
		{"prefix of a Podman ID", "cdcd", []string{podmanKey}},
		{"Podman key without the interface", strings.TrimSuffix(podmanKey, ":eth0"), []string{podmanKey}},
		{"path that begins another", "netns:/run/netns/blue", []string{"netns:/run/netns/blue"}},
		{"PID that begins another", "pid:123", nil},
		{"name that begins a key", "weft", []string{dockerKey}},
		{"kind of key", "held:", []string{"held:vm1"}},
		{"kind of two parts", "weft:import", []string{ownPrefix + "import:db"}},
		{"half of a part", "weft:imp", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			var got []string
			for _, row := range h.Report([]string{c.only}) {
				got = append(got, row.Container)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("%s selects %q, want %q", c.only, got, c.want)
			}
		})
	}
}
