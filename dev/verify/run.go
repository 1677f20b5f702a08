package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"weft/dev/stages"
)

// run runs the two lanes side by side, and then the stages that must run alone. A failure stops no other stage.
func (v verifier) run(needed []stages.Stage) error {
	// The binary under test was built before this command started, so all results belong to this commit.
	commit, err := output(v.dir, "git", "rev-parse", "HEAD")
	if err != nil {
		return err
	}
	uncommitted, err := v.changedSince(commit)
	if err != nil {
		return err
	}

	var mu sync.Mutex // guards failures and v.out
	var failures []error
	runLane := func(lane stages.Lane) {
		for _, stage := range needed {
			if stage.Lane != lane {
				continue
			}
			summary, err := v.runStage(stage, commit, uncommitted)

			mu.Lock()
			failures = append(failures, err)
			fmt.Fprintf(v.out, "%-15s  %s\n", stage.Name, summary)
			mu.Unlock()
		}
	}

	began := time.Now()
	var lanes sync.WaitGroup
	lanes.Go(func() { runLane(stages.VirtualTime) })
	lanes.Go(func() { runLane(stages.RealTime) })
	lanes.Wait()
	runLane(stages.Alone)

	fmt.Fprintf(v.out, "%d stages took %v\n", len(needed), time.Since(began).Round(time.Second))
	return errors.Join(failures...)
}

// runStage runs a stage and saves its result. uncommitted lists the changes that were built into the binary.
func (v verifier) runStage(stage stages.Stage, commit string, uncommitted []string) (summary string, err error) {
	if err := v.save(stage, result{Unfinished: true}); err != nil {
		return "FAILED", err
	}

	logFile := filepath.Join(v.dir, "bin", "stages", stage.Name+".log")
	if err := os.MkdirAll(filepath.Dir(logFile), 0o755); err != nil {
		return "FAILED", err
	}
	log, err := os.Create(logFile)
	if err != nil {
		return "FAILED", err
	}
	defer log.Close()

	cmd := exec.Command("scripts/test.sh", stage.Name)
	cmd.Dir, cmd.Stdout, cmd.Stderr = v.dir, log, log
	began := time.Now()
	err = cmd.Run()
	passed := result{Commit: commit, Seconds: int(time.Since(began).Seconds())}
	if err != nil {
		return fmt.Sprintf("FAILED after %d s", passed.Seconds), fmt.Errorf("%s: %w: see %s", stage.Name, err, logFile)
	}
	summary = fmt.Sprintf("passed in %d s", passed.Seconds)

	// The stage has tested the commit only if nothing that it depends on differed, before or during its run.
	changed, err := v.changedSince(commit)
	if err != nil {
		return summary, err
	}
	if cause := v.tree.NeededBy(stage, append(changed, uncommitted...)); cause != "" {
		passed.Commit = ""
		summary += fmt.Sprintf(", but will run again, because %s differs from %.8s", cause, commit)
	}
	return summary, v.save(stage, passed)
}
