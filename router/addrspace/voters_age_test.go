package addrspace

import (
	"log/slog"
	"testing"
	"time"

	"weft/mesh/secret"
	"weft/router/statefile"
)

// The age of a mesh survives an upgrade and restarts, but does not prolong probations in a mesh that replaces it.
func TestMeshAgeEndsWithItsMesh(t *testing.T) {
	file, err := statefile.Open(t.TempDir(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	startIn := func(id secret.MeshID) time.Time {
		sp := New(Options{MeshID: id, File: file, Log: slog.New(slog.DiscardHandler)})
		sp.loadProbationTimes()
		return sp.memberSince
	}

	// Release 0.16.0 stores only the time.
	joined := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	if err := file.Apply(bucket, map[string][]byte{keyFirstSeen: []byte(joined.Format(time.RFC3339))}, nil); err != nil {
		t.Fatal(err)
	}
	oldMesh, newMesh := secret.New().MeshID(), secret.New().MeshID()
	for range 2 {
		if got := startIn(oldMesh); !got.Equal(joined) {
			t.Errorf("in the old mesh, the host is a member since %v, want %v", got, joined)
		}
	}

	replaced := startIn(newMesh)
	if !replaced.After(joined) {
		t.Errorf("in the new mesh, the host is a member since %v", replaced)
	}
	if got := startIn(newMesh); !got.Equal(replaced) {
		t.Errorf("after a restart, the host is a member since %v, want %v", got, replaced)
	}
}
