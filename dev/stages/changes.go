package stages

import (
	"path"
	"slices"
	"strings"
)

// Tree is what decides which stages a change needs.
type Tree struct {
	Tests []Test
	// Imports has, for each stage with Packages, the directories of those packages and of all that their tests import.
	Imports map[string][]string
}

// NeededBy returns the first of the changed paths that needs a stage, or "" if none does.
func (t Tree) NeededBy(stage Stage, changed []string) string {
	for _, file := range changed {
		if t.needs(stage, file) {
			return file
		}
	}
	return ""
}

func (t Tree) needs(stage Stage, file string) bool {
	// A page matters only to the tests that follow it, and a file of integration tests to those that use its code. A
	// deleted file is used by none, so it falls to the rules below.
	isTest := strings.HasSuffix(file, "_test.go")
	isIntegrationTest := isTest && path.Dir(file) == "integration"
	readsFile := func(test Test) bool { return test.reads(file) }
	isPage := strings.HasSuffix(file, ".md") || strings.HasPrefix(file, "docs/")
	if isPage || (isIntegrationTest && slices.ContainsFunc(t.Tests, readsFile)) {
		return slices.ContainsFunc(t.Tests, func(test Test) bool { return stage.runs(test) && readsFile(test) })
	}

	inArea, placed := areaOf(file)
	switch {
	case isTest && !isIntegrationTest && !stage.UnitTests && !strings.HasPrefix(file, "dev/bench/"):
		return false
	case !placed:
		return true
	case stage.Packages != nil:
		dir, _, _ := strings.Cut(path.Dir(file), "/testdata")
		return slices.Contains(t.Imports[stage.Name], dir)
	}
	return slices.Contains(inArea, stage.Name)
}

// runs reports whether a test is a part of the stage.
func (s Stage) runs(test Test) bool {
	switch {
	case s.Name == "bench-smoke":
		return strings.HasSuffix(test.Name, "Bench")
	case test.Name == "TestDebianKernel": // it runs the marked tests in a VM
		return strings.HasPrefix(s.Name, "kernel-")
	}
	return slices.ContainsFunc(test.Markers, s.Selects)
}
