package integration

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// One host lists another's changes, and a follower survives the restarts of both without a loss or a repetition.
func TestEvents(t *testing.T) {
	netlab.Require(t, "root", "busybox")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	pid := sh(t, hs[0], weft+" events --follow --json >/run/followed 2>/dev/null </dev/null & echo $!")
	defer sh(t, hs[0], "kill "+pid)

	attachWorkload(t, hs[1], "db")
	do(t, hs[1], "expose", "--publish", "127.0.0.1:8080:db:80")
	do(t, hs[1], "client", "add", "laptop")
	do(t, hs[1], "set", "--dns-ttl", "5")
	waitPeers(t, hs...)
	do(t, hs[1], "stop")

	var want []string
	expect := func(more ...string) {
		t.Helper()
		want = slices.Sorted(slices.Values(append(want, more...)))
		eventually(t, 30*time.Second, "the follower has each event once", func() error {
			return compareEvents(sh(t, hs[0], "cat /run/followed"), want)
		})
	}
	eventually(t, 30*time.Second, "host2 is named as missing", func() error {
		if _, stderr, err := hs[0].Run(weft, "events"); err != nil || !strings.Contains(stderr, "host2 (off)") {
			return fmt.Errorf("%q, %v", stderr, err)
		}
		return nil
	})

	// The next router of host1 has not seen the stop, but knows of it from the file.
	eventually(t, 30*time.Second, "the stop is stored", func() error {
		_, _, err := hs[0].Run("grep", "-q", "host-stop", "/var/lib/weft/events.jsonl")
		return err
	})
	if err := syscall.Kill(routerPID(t, hs[0]), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	do(t, hs[0], "start")
	do(t, hs[1], "start")
	expect("host-join", "container-start", "port-publish", "client-add", "settings-change", "host-stop", "host-return")
	if err := compareEvents(do(t, hs[0], "events", "--json"), want); err != nil {
		t.Error(err)
	}

	sh(t, hs[1], "cp /var/lib/weft/events.jsonl /run/earlier")
	do(t, hs[1], "reset")
	expect("host-leave")
	if _, _, err := hs[1].Run("test", "-e", "/var/lib/weft/events.jsonl"); err == nil {
		t.Error("the reset has left the events")
	}

	// The reset of a release without events leaves their file behind.
	sh(t, hs[1], "mkdir -p -m 700 /var/lib/weft && cp /run/earlier /var/lib/weft/events.jsonl")
	launchMesh(t, hs[1:])
	if listed := do(t, hs[1], "events"); strings.Contains(listed, "laptop") {
		t.Errorf("a new mesh lists the events of an earlier one:\n%s", listed)
	}
}

// compareEvents checks the output of `weft events --json` against sorted codes.
func compareEvents(output string, want []string) error {
	var codes []string
	for line := range strings.Lines(output) {
		var e struct{ Code string }
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			return err
		}
		codes = append(codes, e.Code)
	}
	slices.Sort(codes)
	if !slices.Equal(codes, want) {
		return fmt.Errorf("want %v in\n%s", want, output)
	}
	return nil
}
