package integration

import (
	"strings"
	"testing"

	"weft/internal/netlab"
)

// The hints that a clone gets do not remove the original, even if that is stopped when they are followed.
func TestHintsOnClone(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "original", "clone")
	member, original, clone := hs[0], hs[1], hs[2]
	launchMesh(t, hs[:2], "--no-port-mapping")
	waitPeers(t, member, original)
	do(t, original, "prime")
	customize(t, original)
	copyState := func() {
		t.Helper()
		for _, f := range []string{"identity", "token", "state.db", "launch.json"} {
			data, err := original.ReadFile("/var/lib/weft/" + f)
			if err == nil {
				err = clone.WriteFile("/var/lib/weft/"+f, data, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}

	for _, command := range []string{"weft launch " + member.Addr().String(), "weft reset"} {
		copyState()
		out, _ := outputOf(clone, command)
		_, hints, _ := strings.Cut(out, "weft: hint: ")
		if !strings.Contains(out, "is already in use") || strings.Count(hints, "weft reset") != 1 {
			t.Fatalf("%s does not report the clone with one hint:\n%s", command, out)
		}
		if !strings.Contains(out, "which may be either of the two") || strings.Contains(out, "launched last") {
			t.Errorf("%s claims to know which host is the clone:\n%s", command, out)
		}

		do(t, original, "stop")
		runHint(t, clone, commandIn(hints, "weft stop"))
		runHint(t, original, "weft launch --resume")
		waitPeers(t, member, original)
		healthy(t, original)
	}
}

// While the original is off, only the machine's IDs show that a host is a copy.
func TestResetOfCopy(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "original", "clone")
	member, original, clone := hs[0], hs[1], hs[2]
	launchMesh(t, hs[:2], "--no-port-mapping")
	waitPeers(t, member, original)
	copyDisk := func() {
		t.Helper()
		do(t, original, "stop")
		disk := sh(t, original, "tar -cC /var/lib weft | base64")
		if err := clone.WriteFile("/run/disk", []byte(disk), 0o600); err != nil {
			t.Fatal(err)
		}
		sh(t, clone, "base64 -d /run/disk | tar -xC /var/lib")
	}
	const problem = "comes from another machine"

	copyDisk()
	runHint(t, clone, hintFor(t, clone, "weft reset", problem, "weft stop"))
	do(t, original, "start")
	waitPeers(t, member, original)
	healthy(t, original)

	// This time, the copy replaces the original.
	copyDisk()
	do(t, clone, "start")
	refused(t, clone, []string{"reset", "--force"}, problem)
	runHint(t, clone, hintFor(t, clone, "weft reset", problem, "rm /"))
}
