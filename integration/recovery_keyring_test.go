package integration

import (
	"strings"
	"testing"

	"weft/internal/netlab"
)

// A host with an outdated secret joins with a new invitation, and an eviction lists it as a recent join.
// A host that has lost its state file still refuses the evicted host, even with the old token.
func TestKeyringWithoutStateFile(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "lost", "stale")
	launchMesh(t, hs[:2])
	waitPeers(t, hs[:2]...)
	old := do(t, hs[0], "token")
	do(t, hs[0], "evict", "--force", "lost")

	// This host has only the original secret, and has never joined the mesh.
	if _, stderr, err := hs[2].Run("mkdir", "-p", "/var/lib/weft"); err != nil {
		t.Fatalf("create the state directory: %v\n%s", err, stderr)
	}
	if err := hs[2].WriteFile("/var/lib/weft/token", []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	do(t, hs[2], "launch", do(t, hs[0], "token", "--uses", "1"))
	if out := do(t, hs[0], "evict", "--force", "lost"); !strings.Contains(out, "(stale)\n") {
		t.Errorf("the recent join is not listed:\n%s", out)
	}
	refused(t, hs[0], []string{"evict", "--undo", "lost"}, "is final", "weft reset --force")

	do(t, hs[2], "stop")
	do(t, hs[0], "stop")
	if _, stderr, err := hs[0].Run("rm", "/var/lib/weft/state.db"); err != nil {
		t.Fatalf("remove the state file: %v\n%s", err, stderr)
	}
	refused(t, hs[0], []string{"launch", hs[1].Addr().String()}, "(lost) was evicted from this mesh")
	if err := hs[0].WriteFile("/run/token", []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, hs[0], []string{"launch", "--token-file", "/run/token", hs[1].Addr().String()}, "(lost) was evicted from this mesh")
}
