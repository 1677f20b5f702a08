package wgclients

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestRestoreKeepsClientRemoved(t *testing.T) {
	m := newModel(t)
	m.add(t, "kept")
	m.add(t, "stolen")
	stored, reserved := maps.Clone(m.stored), maps.Clone(m.reserved)
	if _, err := m.Remove(t.Context(), "stolen"); err != nil {
		t.Fatal(err)
	}

	for _, diskErr := range []error{errors.New("no space left"), nil} {
		m.stored, m.reserved, m.diskErr = maps.Clone(stored), maps.Clone(reserved), diskErr
		m.restart(t)
		if got := fmt.Sprint(m.Active(time.Now())); got != "[kept]" {
			t.Errorf("with the disk error %v, the clients are %s, want [kept]", diskErr, got)
		}
	}
	if err := m.sweep(t.Context(), time.Now()); err != nil {
		t.Fatal(err)
	}
	m.holds(t, "kept", ".dns kept")

	// The same name and public key can be added again.
	m.add(t, "stolen")
	m.restart(t)
	m.holds(t, "kept stolen", ".dns kept stolen")
}

func TestClientIsRemovedEvenWithoutItsMark(t *testing.T) {
	m := newModel(t)
	m.add(t, "laptop")
	m.opts.StateDir = filepath.Join(m.stateDir, "missing")

	if warnings, err := m.Remove(t.Context(), "laptop"); err != nil || len(warnings) != 1 {
		t.Errorf("Remove = %q, %v; want one warning", warnings, err)
	}
	m.holds(t, "", "")
}

// If the marks cannot be read, a removed client might get its access back.
func TestUnreadableMarksAreAnError(t *testing.T) {
	m := newModel(t)
	m.add(t, "laptop")
	opts := m.opts
	opts.StateDir = filepath.Join(m.stateDir, "file")
	if err := os.WriteFile(opts.StateDir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := New(opts); err == nil {
		t.Error("the clients were loaded without their marks")
	}
}
