package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/history"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// These tests use the real thresholds, and a synthetic history of so many removed hosts.
const (
	belowQuarter = 12_800
	aboveHalf    = 27_000
)

const (
	wearWarning = "the list of removed hosts takes"
	tooOld      = "too old for this mesh: upgrade it"
)

// TestCheckpointAtQuarter has a single host pass a quarter of the limit of removals.
//
//weft:stage checkpoints
func TestCheckpointAtQuarter(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	first := hs[0]
	do(t, first, "launch")
	a := attachWorkload(t, first, "a")

	var past history.Workers
	const workers = 150
	writeHistory(t, first, func(w *history.Writer) {
		w.CompactedRemovals(belowQuarter - workers)
		w.RemovedWorkers(&past, workers)
	})
	do(t, first, "launch")
	// A single oplog shows that the host has created a base.
	holdsOplogs(t, 1, first)
	hasNoCheckpoint(t, first)

	writeHistory(t, first, func(w *history.Writer) { w.RemovedWorkers(&past, history.MaxWorkers) })
	do(t, first, "launch")
	awaitCheckpoint(t, first)
	holdsOplogs(t, 1, first)

	join(t, hs[1], do(t, first, "token"))
	awaitCheckpoint(t, hs[1])
	oneMesh(t, a, attachWorkload(t, hs[1], "b"))
}

// TestFirstCheckpoint wears a new mesh while two of its three voters run release 0.10.0. It makes its first
// checkpoint at the last upgrade, shuts that release out, and forgets its first host.
//
//weft:stage checkpoints
func TestFirstCheckpoint(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "git", "go", "busybox", "dig")
	lab := newLab(t)
	old := released(t, release0100)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3", "late")
	first, second, third, late := hs[0], hs[1], hs[2], hs[3]
	do(t, first, "launch")
	a := attachWorkload(t, first, "a")
	writeHistory(t, first, func(w *history.Writer) { w.CompactedRemovals(aboveHalf) })
	install(t, old, first, third, late)
	do(t, first, "launch")
	join(t, second, do(t, first, "token"))
	join(t, third, do(t, second, "token"))
	b, c := attachWorkload(t, second, "b"), attachWorkload(t, third, "c")
	says(t, second, 2*time.Minute, listVoters, "3 voters")
	do(t, third, "stop")
	sh(t, third, "cp /var/lib/weft/state.db /run/backup.db")
	do(t, third, "launch", "--resume")

	upgrade(t, first)
	waitsFor := "drop its history: " + do(t, third, "report", "-f", "{{.Router.ID}}") + "(host3)"
	says(t, first, time.Minute, listNotices, wearWarning, waitsFor)
	oneMesh(t, a, b, c)

	do(t, first, "reset")
	says(t, second, time.Minute, listVoters, "2 voters")
	hasNoCheckpoint(t, second)

	upgrade(t, third)
	awaitCheckpoint(t, second, third)
	oneMesh(t, b, c)

	// A new host must be upgraded to join.
	token := do(t, second, "token")
	if err := late.WriteFile("/run/token", []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, late, []string{"launch", "--token-file", "/run/token"}, tooOld)
	uninstallRelease(t, late)
	join(t, late, token)
	d := attachWorkload(t, late, "d")

	// A rollback fails, and does no harm.
	install(t, old, third)
	killRouter(t, third)
	_, stderr, err := third.Run(weft, "launch", "--resume")
	if err == nil || !strings.Contains(stderr, "unsupported format version 2") {
		t.Fatalf("release 0.10.0 has not refused the state: %v\n%s", err, stderr)
	}
	uninstallRelease(t, third)
	do(t, third, "launch", "--resume")
	oneMesh(t, b, c, d)

	// With a backup from before the checkpoint, it starts, but is refused and allocates nothing.
	do(t, third, "stop")
	sh(t, third, "cp /run/backup.db /var/lib/weft/state.db")
	install(t, old, third)
	do(t, third, "launch", "--resume")
	says(t, third, time.Minute, []string{"status"}, tooOld, "the mesh no longer accepts this host")
	upgrade(t, third)
	awaitCheckpoint(t, third)
	oneMesh(t, b, c, d)

	eventually(t, 2*time.Minute, "the first host is forgotten", func() error {
		r, err := reportOf(second)
		if err == nil && r.count("hosts_forgotten") == 0 {
			return errText("host2 has forgotten no host")
		}
		return err
	})
	for _, h := range hs[1:] {
		healthy(t, h)
	}
}

// TestNoCheckpointInEarlierMesh gives a mesh of release 0.10.0 the same history. It makes no checkpoint.
//
//weft:stage checkpoints
func TestNoCheckpointInEarlierMesh(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "git", "go", "busybox", "dig")
	lab := newLab(t)
	old := released(t, release0100)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	first := hs[0]
	install(t, old, first)
	do(t, first, "launch")
	a := attachWorkload(t, first, "a")
	writeHistory(t, first, func(w *history.Writer) {
		w.CompactedRemovals(aboveHalf)
		w.RemovedWorkers(new(history.Workers), 200)
	})

	uninstallRelease(t, first)
	do(t, first, "launch")
	// A single oplog shows that the host has created a base.
	holdsOplogs(t, 1, first)
	hasNoCheckpoint(t, first)
	says(t, first, time.Minute, listNotices, wearWarning, "new mesh")

	join(t, hs[1], do(t, first, "token"))
	oneMesh(t, a, attachWorkload(t, hs[1], "b"))
	hasNoCheckpoint(t, hs...)
}

var (
	listNotices    = []string{"report", "-f", "{{.Router.Notices}}"}
	showCheckpoint = []string{"report", "-f", "{{.IPAM.Checkpoint}}"}
)

func hasNoCheckpoint(t *testing.T, hs ...*netlab.Host) {
	t.Helper()
	for _, h := range hs {
		if got := do(t, h, showCheckpoint...); got != "0" {
			t.Fatalf("%s has the checkpoint %s", h.Name(), got)
		}
	}
}

// awaitCheckpoint waits until each host reports and logs a checkpoint, and does not warn of wear.
func awaitCheckpoint(t *testing.T, hs ...*netlab.Host) {
	t.Helper()
	for _, h := range hs {
		says(t, h, 2*time.Minute, []string{"report", "-f", "{{gt .IPAM.Checkpoint 0}}"}, "true")
		says(t, h, time.Minute, []string{"logs"}, "using a checkpoint")
		if notices := do(t, h, listNotices...); strings.Contains(notices, wearWarning) {
			t.Errorf("%s still warns: %s", h.Name(), notices)
		}
	}
}
