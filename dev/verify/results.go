package main

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"weft/dev/stages"
)

// result is the outcome of a stage's last run. The zero value means that it has never run.
type result struct {
	Unfinished bool   // it is running, has failed or was interrupted
	Commit     string // where it passed; empty if it passed with uncommitted changes
	Seconds    int
}

// resultFile is in the Git directory, where `make clean` leaves it.
func (v verifier) resultFile(stage stages.Stage) (string, error) {
	dir, err := output(v.dir, "git", "rev-parse", "--absolute-git-dir")
	return filepath.Join(dir, "weft-stages", stage.Name+".json"), err
}

func (v verifier) lastResult(stage stages.Stage) (last result, err error) {
	file, err := v.resultFile(stage)
	if err != nil {
		return result{}, err
	}

	saved, err := os.ReadFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return result{}, nil
	case err != nil:
		return result{}, err
	}
	// Only an interrupted write leaves a file that cannot be read.
	readable := json.Unmarshal(saved, &last) == nil
	last.Unfinished = last.Unfinished || !readable
	return last, nil
}

func (v verifier) save(stage stages.Stage, r result) error {
	file, err := v.resultFile(stage)
	if err != nil {
		return err
	}
	encoded, err := json.Marshal(r)
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return os.WriteFile(file, encoded, 0o644)
}
