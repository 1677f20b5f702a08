package settings

import (
	"strings"
	"testing"
)

// A restarted router keeps the tunnel process, so a change to or from wireguard-go must say how to replace it.
func TestDatapathChangeNamesTheReplacement(t *testing.T) {
	for _, c := range []struct {
		from, to        string
		newTunnel, want bool
	}{
		{"auto", "wireguard-go", false, true},
		{"userspace", "wireguard-go", false, true},
		{"wireguard-go", "userspace", false, true},
		{"auto", "userspace", false, false},
		{"kernel", "wireguard-go", true, false},
	} {
		old := Values{"datapath": {"datapath", c.from, SourceSaved}}
		next := Values{"datapath": {"datapath", c.to, SourceSaved}}
		warnings := strings.Join(Interruptions(old, next, c.newTunnel), "\n")
		if strings.Contains(warnings, "`ip link delete weftwg`") != c.want {
			t.Errorf("from %s to %s: the warnings are %q, want the command: %t", c.from, c.to, warnings, c.want)
		}
	}
}
