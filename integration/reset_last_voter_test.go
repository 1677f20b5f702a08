package integration

import (
	"testing"
	"time"

	"weft/internal/netlab"
)

// The only voter leaves. The other host is ephemeral, so that it cannot become a voter first.
func TestResetOfLastVoter(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	do(t, hs[0], "launch")
	runHint(t, hs[1], "weft launch --ephemeral "+said(t, hs[0], "weft token 2>/dev/null")+" && weft prime")
	customize(t, hs[1])
	waitPeers(t, hs...)

	command := hintFor(t, hs[0], "weft reset", "no IPAM quorum", "weft rmpeer --force")
	says(t, hs[1], 20*time.Second, []string{"status"}, "quorum is lost")
	runHint(t, hs[1], command)
	stopsReporting(t, hs[1], "weft status", "quorum")
}

// One of three voters vanishes. A reset then leaves one voter of two.
func TestResetBesideDeadVoter(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	customize(t, hs[0])
	waitPeers(t, hs...)
	for _, h := range hs[:2] {
		says(t, h, time.Minute, []string{"report", "-f", "{{len .IPAM.Electors}} voters"}, "3 voters")
	}

	if err := hs[2].Kill(); err != nil {
		t.Fatal(err)
	}
	for _, h := range hs[:2] {
		unreachable(t, h, "host3")
	}

	command := hintFor(t, hs[1], "weft reset", "too many voters are unreachable", "weft rmpeer --force")
	// The notice counts a voter as absent once it has been unreachable for a minute.
	says(t, hs[0], time.Minute+20*time.Second, []string{"status"}, "quorum is lost")
	runHint(t, hs[0], command)
	stopsReporting(t, hs[0], "weft status", "quorum")
}
