// Command testlog turns the output of one or more runs of `go test -json` into a short log: a
// line per package, the output of failed tests, and at the end the slowest, skipped and failed tests.
// With -brief, it only counts the skipped tests of each package. It exits with status 1 if anything failed.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
)

const (
	slowestShown = 10 // tests
	excerptLines = 12 // of each failure, repeated at the end
)

// event is a line of `go test -json`; see `go doc test2json`.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

func (e event) name() string { return strings.TrimSpace(e.Package + " " + e.Test) }

type summary struct {
	out     io.Writer
	output  map[string][]string // of tests and packages that are still running
	passed  map[string]event
	skipped map[string]string // the reason
	failed  []string          // excerpts
}

func main() {
	brief := flag.Bool("brief", false, "count the skipped tests of each package, instead of listing them")
	flag.Parse()

	if !summarize(os.Stdin, os.Stdout, *brief) {
		os.Exit(1)
	}
}

// summarize reports whether all tests passed or were skipped.
func summarize(in io.Reader, out io.Writer, brief bool) bool {
	s := summary{out: out, output: map[string][]string{}, passed: map[string]event{}, skipped: map[string]string{}}
	for r := bufio.NewReader(in); ; {
		line, err := r.ReadString('\n')
		var e event
		if json.Unmarshal([]byte(line), &e) == nil {
			s.handle(e)
		} else {
			fmt.Fprint(out, line)
		}
		if err != nil {
			break
		}
	}

	s.printPassed()

	// A test that one run skips and another runs, such as a simulation under -race, was not skipped.
	maps.DeleteFunc(s.skipped, func(name, _ string) bool { _, ran := s.passed[name]; return ran })
	if brief {
		s.countSkipped()
	} else {
		s.listSkipped()
	}

	if len(s.failed) > 0 {
		fmt.Fprintf(out, "\n======== failures ========\n%s", strings.Join(s.failed, ""))
	}
	return len(s.failed) == 0
}

func (s *summary) handle(e event) {
	name := e.name()
	switch e.Action {
	case "build-output":
		fmt.Fprint(s.out, e.Output)
		return
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			s.output[name] = append(s.output[name], e.Output)
		}
		return
	case "pass":
		if e.Test == "" {
			fmt.Fprintf(s.out, "ok   %s %.1fs\n", name, e.Elapsed)
		} else {
			s.passed[name] = e
		}
	case "skip":
		if e.Test != "" {
			s.skipped[name] = skipReason(s.output[name])
		}
	case "fail":
		// After a timeout or a crash, running tests get no result of their own.
		if e.Test == "" {
			for _, test := range slices.Sorted(maps.Keys(s.output)) {
				if strings.HasPrefix(test, name+" ") {
					s.fail(test)
				}
			}
		}
		s.fail(name)
	default:
		return
	}

	delete(s.output, name)
}

func (s *summary) fail(name string) {
	lines := s.output[name]
	delete(s.output, name)
	fmt.Fprintf(s.out, "FAIL %s\n%s", name, strings.Join(lines, ""))

	// Integration tests end with the logs of their hosts, which are long: the cause precedes them.
	if i := slices.IndexFunc(lines, func(l string) bool { return strings.Contains(l, ": ---- ") }); i >= 0 {
		lines = lines[:i]
	}
	if i := slices.IndexFunc(lines, func(l string) bool {
		return strings.HasPrefix(l, "panic: ") || strings.HasPrefix(l, "WARNING: DATA RACE")
	}); i >= 0 {
		lines = lines[i:]
	}
	s.failed = append(s.failed, "FAIL "+name+"\n"+strings.Join(lines[:min(len(lines), excerptLines)], ""))
}

// skipReason returns the last message of a skipped test, without its file and line.
func skipReason(lines []string) string {
	for _, line := range slices.Backward(lines) {
		if _, rest, ok := strings.Cut(line, ".go:"); ok {
			_, reason, _ := strings.Cut(rest, ": ")
			return strings.TrimSpace(reason)
		}
	}
	return "no reason given"
}

func (s *summary) printPassed() {
	tests := slices.DeleteFunc(slices.Collect(maps.Values(s.passed)),
		func(e event) bool { return strings.Contains(e.Test, "/") })
	slices.SortFunc(tests, func(a, b event) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	fmt.Fprintf(s.out, "\n%d tests passed. Slowest:\n", len(tests))
	for _, e := range tests[:min(len(tests), slowestShown)] {
		fmt.Fprintf(s.out, "  %4.0fs %s\n", e.Elapsed, e.name())
	}
}

func (s *summary) listSkipped() {
	fmt.Fprintf(s.out, "\n%d skipped\n", len(s.skipped))
	for _, name := range slices.Sorted(maps.Keys(s.skipped)) {
		fmt.Fprintf(s.out, "  %s: %s\n", name, s.skipped[name])
	}
}

func (s *summary) countSkipped() {
	skipped := countByPackage(s.skipped)
	passed := countByPackage(s.passed)

	fmt.Fprintln(s.out)
	for _, pkg := range slices.Sorted(maps.Keys(skipped)) {
		fmt.Fprintf(s.out, "%s: %d skipped, %d passed\n", pkg, skipped[pkg], passed[pkg])
	}
}

// countByPackage counts tests, whose keys come from event.name. It omits subtests.
func countByPackage[T any](tests map[string]T) map[string]int {
	counts := map[string]int{}
	for name := range tests {
		if pkg, test, _ := strings.Cut(name, " "); !strings.Contains(test, "/") {
			counts[pkg]++
		}
	}
	return counts
}
