package router

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckSameMachine(t *testing.T) {
	type machine [2]string // its machine ID and its firmware's ID; an empty one is missing
	for _, test := range []struct {
		name                   string
		was, is                machine
		newIdentity, ephemeral bool // at the launch on the second machine
		refused                bool
	}{
		{name: "the same machine", was: machine{"a", "1"}, is: machine{"a", "1"}},
		{name: "a clone with a new machine ID", was: machine{"a", ""}, is: machine{"b", ""}, refused: true},
		{name: "a clone that keeps the machine ID", was: machine{"a", "1"}, is: machine{"a", "2"}, refused: true},
		{name: "the router moves into a container", was: machine{"a", "1"}, is: machine{"", "1"}},
		{name: "the router leaves a container", was: machine{"", "1"}, is: machine{"a", "1"}},
		{name: "a clone with its own identity", was: machine{"a", "1"}, is: machine{"b", "2"}, newIdentity: true},
		{name: "an ephemeral host", was: machine{"a", "1"}, is: machine{"b", "2"}, ephemeral: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir, saved := t.TempDir(), machineIDFiles
			machineIDFiles = []string{filepath.Join(dir, "machine-id"), filepath.Join(dir, "uuid")}
			t.Cleanup(func() { machineIDFiles = saved })
			launchOn := func(m machine, newIdentity, ephemeral bool) {
				for i, id := range m {
					if err := os.WriteFile(machineIDFiles[i], []byte(id+"\n"), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				if err := recordMachine(Options{StateDir: dir, Ephemeral: ephemeral}, newIdentity); err != nil {
					t.Fatal(err)
				}
			}

			// The first launch finds an identity without a record, as after an upgrade.
			launchOn(test.was, false, false)
			launchOn(test.is, test.newIdentity, test.ephemeral)
			if err := checkSameMachine(dir); (err != nil) != test.refused {
				t.Errorf("checkSameMachine = %v, want a refusal: %v", err, test.refused)
			}
		})
	}
}

// A stale or missing record would let a copy reset the original, or keep the original from resetting itself.
func TestFailureToRecordTheMachineIsReported(t *testing.T) {
	notADir := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(notADir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, ephemeral := range []bool{false, true} {
		if err := recordMachine(Options{StateDir: notADir, Ephemeral: ephemeral}, true); err == nil {
			t.Errorf("ephemeral: %t: no error", ephemeral)
		}
	}
}
