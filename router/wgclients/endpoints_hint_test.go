package wgclients

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"weft/dns/directory"
)

func TestReplaceCommandSurvivesTheShell(t *testing.T) {
	for name, argument := range map[string]string{
		"team net":   "team net",
		"bob's $net": "bob's $net",
		"dev,test":   "10.33.4.0/22",
	} {
		m := newModel(t)
		network := directory.Network{Name: name, Subnet: prefix("10.33.4.0/22")}
		m.state.Networks.ByName = directory.NewNetworks(prefix("10.32.0.0/12"), []directory.Network{network})
		e := plannedClient{Name: "guest", addrs: []netip.Prefix{prefix("10.33.4.9/22")}}

		_, hint, _ := strings.Cut(m.replaceHint(e), "a new file: ")
		cmd := exec.CommandContext(t.Context(), "sh", "-c", `weft() { printf '%s|' "$@" >&2; }; `+hint)
		cmd.Dir = t.TempDir()
		got, err := cmd.CombinedOutput()
		if want := "client|rm|guest|client|add|guest|--network|" + argument + "|"; err != nil || string(got) != want {
			t.Errorf("%s runs %s, %v; want %s", hint, got, err, want)
		}
	}
}
