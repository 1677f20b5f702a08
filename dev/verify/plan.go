package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"weft/dev/stages"
)

// verifier runs the stages of the checkout in dir.
type verifier struct {
	dir    string
	stages []stages.Stage
	tree   stages.Tree
	out    io.Writer
}

// plan returns the stages to run, and prints for each stage why it runs or is skipped.
func (v verifier) plan(since string, named []string) (needed []stages.Stage, err error) {
	for _, name := range named {
		if !slices.ContainsFunc(v.stages, func(s stages.Stage) bool { return s.Name == name }) {
			return nil, fmt.Errorf("unknown stage %q: scripts/long-stages.sh describes the stages", name)
		}
	}

	for _, stage := range v.stages {
		if len(named) > 0 {
			if slices.Contains(named, stage.Name) {
				needed = append(needed, stage)
			}
			continue
		}

		runs, reason, err := v.decide(stage, since)
		if err != nil {
			return nil, err
		}
		verdict := "skip"
		if runs {
			verdict = "run"
			needed = append(needed, stage)
		}
		fmt.Fprintf(v.out, "%-4s  %-15s  %s\n", verdict, stage.Name, reason)
	}
	return needed, nil
}

func (v verifier) decide(stage stages.Stage, since string) (runs bool, reason string, err error) {
	if stage.OnRequest {
		return false, "it is a benchmark, and runs only if STAGES names it", nil
	}
	last, err := v.lastResult(stage)
	if err != nil {
		return false, "", err
	}
	if last.Unfinished {
		return true, "its last run failed or was interrupted", nil
	}

	reason = "it has not passed yet"
	if since != "" {
		changed, err := v.changedSince(since)
		if err != nil {
			return false, "", err
		}
		cause := v.tree.NeededBy(stage, changed)
		if cause == "" {
			return false, "no change since " + since + " needs it", nil
		}
		reason = cause + " has changed since " + since
	}

	// A pass does not count if its commit is gone, as it may be after a rebase.
	if changed, err := v.changedSince(last.Commit); last.Commit != "" && err == nil {
		cause := v.tree.NeededBy(stage, changed)
		if cause == "" {
			passed := fmt.Sprintf("it passed at %.8s in %d s", last.Commit, last.Seconds)
			return false, passed + ", and no later change needs it", nil
		}
		reason = fmt.Sprintf("%s has changed since it passed at %.8s", cause, last.Commit)
	}
	return true, reason, nil
}

// changedSince lists the paths in which the working tree differs from a commit. A renamed file has both its paths.
func (v verifier) changedSince(commit string) ([]string, error) {
	tracked, err := output(v.dir, "git", "diff", "--name-only", "--no-renames", "-z", commit+"^{commit}", "--")
	if err != nil {
		return nil, err
	}
	untracked, err := output(v.dir, "git", "ls-files", "--others", "--exclude-standard", "-z")
	return strings.FieldsFunc(tracked+untracked, func(r rune) bool { return r == 0 }), err
}
