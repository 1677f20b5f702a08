package integration

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A hint must not only solve its problem, but also leave the rest of the host alone. A test calls customize once its
// host runs, and runHint then compares the host's setup after every command.

// setup is what customize has given a host, as weft shows it.
type setup struct{ settings, workload string }

// setups maps each customized *netlab.Host to its setup.
var setups sync.Map

// customize gives running hosts non-default settings, a published port and a container with a rule. Their subnet is
// outside the mesh's range, so that they take no part in the test's allocations and takeovers.
func customize(t *testing.T, hs ...*netlab.Host) {
	t.Helper()
	for _, h := range hs {
		commands := fmt.Sprintf(`set -e
			weft set --conn-limit 150 --dns-fallback-timeout 3s
			[ -e /run/netns/kept ] || ip netns add kept
			weft attach --allow published:80 ip:198.18.%[1]d.2/24 netns:/run/netns/kept
			weft dns-add netns:/run/netns/kept -h kept%[1]d.weft.local
			weft expose --publish 127.0.0.1:18080:kept%[1]d:80 --proxy-protocol v2 ip:198.18.%[1]d.1/24`,
			h.Addr().As4()[3])
		if out, err := outputOf(h, commands); err != nil {
			t.Fatalf("customize %s: %v\n%s", h.Name(), err, out)
		}

		eventually(t, 20*time.Second, h.Name()+" shows its setup", func() error {
			s, _ := setupOf(h)
			for _, part := range []string{"150", "3s", "18080", "published:80"} {
				if !strings.Contains(s.settings+s.workload, part) {
					return fmt.Errorf("%s is missing in %q", part, s)
				}
			}
			setups.Store(h, s)
			return nil
		})
	}
}

// setupOf reads a host's setup. Only the settings are visible unless its router is running.
func setupOf(h *netlab.Host) (s setup, running bool) {
	const format = `{{with .Exposed}}{{range .Published}}{{if eq .At "127.0.0.1:18080"}}` +
		`{{.At}} {{.To}} {{.ProxyProtocol}} {{end}}{{end}}{{end}}` +
		`{{range .Attachments}}{{if eq .Container "netns:/run/netns/kept"}}` +
		`{{.Addresses}} {{.Names}} {{json .Access}}{{end}}{{end}}`
	settings, _, _ := script(h, "weft settings | grep -E '^(conn-limit|dns-fallback-timeout) ' | tr -s ' '")
	workload, stderr, _ := h.Run(weft, "report", "-f", format)
	return setup{settings, workload}, !strings.Contains(stderr, "router is not running")
}

// keepsSetup checks that a command has left the setup of a customized host unchanged. A reset ends the comparison;
// hintFor checks that its hint says what it deletes.
func keepsSetup(t *testing.T, h *netlab.Host, command string) {
	t.Helper()
	if strings.Contains(command, "weft reset") {
		setups.Delete(h)
	}
	stored, ok := setups.Load(h)
	if !ok {
		return
	}

	want := stored.(setup)
	eventually(t, 20*time.Second, h.Name()+" keeps its setup after "+command, func() error {
		got, running := setupOf(h)
		if got.settings != want.settings || (running && got.workload != want.workload) {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}

// The comparison notices the loss of each part of the setup.
func TestHintComparisonSeesLosses(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	runHint(t, h, "weft launch")
	customize(t, h)
	for _, loss := range []string{
		"weft attach --remove-allow netns:/run/netns/kept",
		"weft hide --publish 127.0.0.1:18080",
		"weft set --reset conn-limit",
	} {
		before, _ := setupOf(h)
		said(t, h, loss)
		if after, running := setupOf(h); after == before || !running {
			t.Errorf("after %s, the setup is %q, and running is %v", loss, after, running)
		}
	}
}
