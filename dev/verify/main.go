// Command verify runs the long stages of the test suite that the code still needs. `make test-long` runs it.
//
//	verify [-since COMMIT] [-dry-run] [STAGE...]
//
// It skips a stage if nothing that the stage depends on has changed, either since COMMIT, which is taken as verified,
// or since the commit at which the stage last passed. Package stages decides what a stage depends on. A stage that is
// named always runs, and so does one that has failed or was interrupted.
//
// The results are kept in the Git directory, and each stage's output in bin/stages.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"weft/dev/stages"
)

func main() {
	since := flag.String("since", "", "a verified `commit`, such as the last release")
	dryRun := flag.Bool("dry-run", false, "only print which stages would run")
	flag.Parse()

	if err := verify(*since, flag.Args(), *dryRun); err != nil {
		fmt.Fprintln(os.Stderr, "verify:", err)
		os.Exit(1)
	}
}

func verify(since string, named []string, dryRun bool) error {
	tree, err := readTree()
	if err != nil {
		return err
	}
	v := verifier{dir: ".", stages: stages.All, tree: tree, out: os.Stdout}

	needed, err := v.plan(since, named)
	if err != nil || dryRun {
		return err
	}
	return v.run(needed)
}

func readTree() (stages.Tree, error) {
	tests, err := stages.FindTests(os.DirFS("."))
	if err != nil {
		return stages.Tree{}, err
	}

	tree := stages.Tree{Tests: tests, Imports: map[string][]string{}}
	for _, stage := range stages.All {
		if stage.Packages == nil {
			continue
		}
		imported, err := output(".", "go", slices.Concat([]string{"list", "-test", "-deps"}, stage.Packages)...)
		if err != nil {
			return stages.Tree{}, err
		}
		for name := range strings.FieldsSeq(imported) {
			if dir, ok := strings.CutPrefix(name, "weft/"); ok {
				tree.Imports[stage.Name] = append(tree.Imports[stage.Name], dir)
			}
		}
	}
	return tree, nil
}

// output runs a command in a directory, and returns its output without the last newline.
func output(dir, name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: %s", cmd, strings.TrimSpace(string(exit.Stderr)))
	}
	return strings.TrimSuffix(string(out), "\n"), err
}
