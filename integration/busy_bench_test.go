package integration

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// A busyOperation is something that a user does on a host that already has many networks, ports or the like.
type busyOperation struct {
	name string // of the subtest
	// rows are the titles of its results. The first is weft's, and has a verb for the usual size. A second one is a
	// reference.
	rows  []string
	usual int
	// baseline is a further size, which the second row compares with the tenfold one. Zero means none.
	baseline int
	isNew    bool // the latest release lacks it

	// Zero means busyRounds at the usual size, and as many at the tenfold size as at the usual one.
	rounds, tenfoldRounds int

	// prepare sets up a size, and returns a function that performs the operation once, and returns its results.
	prepare func(t *testing.T, s *busySite) func() []float64
}

const busyRounds = 7

// TestBusyBench measures each of busyOperations at its usual size and at ten times that, and prints a Markdown table.
// Each size has one mesh of this build and one of the latest release, and the four take turns. The results are
// medians, and a ratio to the release is the median over the rounds.
//
// WEFT_SIZE sets the rounds. A single round runs each operation only at the size 2, which just shows that it works.
//
//weft:stage any-docker
func TestBusyBench(t *testing.T) {
	testenv.Bench(t, "bench-busy")
	netlab.Require(t, "root", "docker", "git", "go")

	// The subtests are parallel, so they end after this function.
	rows := make([]string, len(busyOperations))
	t.Cleanup(func() {
		fmt.Print("| Operation and usual size; router's CPU (ms) unless stated ")
		fmt.Printf("| Usual | Tenfold | Ratio | Usual to %s | Tenfold to %[1]s |\n", latestRelease)
		fmt.Print("|---|---|---|---|---|---|\n", strings.Join(rows, ""))
	})
	for i, op := range busyOperations {
		t.Run(op.name, func(t *testing.T) { rows[i] = op.run(t) })
	}
}

// busySite is one build at one size.
type busySite struct {
	lab    *netlab.Lab
	binary string // empty for this build
	size   int
	rounds int

	hostCount *atomic.Int32 // of the whole lab
	perform   func() []float64
	results   [2][]float64 // by row and round
}

// run measures the operation, and returns its rows of the table.
func (op busyOperation) run(t *testing.T) string {
	lab, hostCount := newLab(t), new(atomic.Int32)
	rounds := testenv.Size(t, cmp.Or(op.rounds, busyRounds))
	tenfoldRounds := testenv.Size(t, cmp.Or(op.tenfoldRounds, rounds))
	isSmoke := testenv.Size(t, 0) == 1

	var sites []*busySite
	add := func(binary string, size, rounds int) *busySite {
		s := &busySite{lab: lab, binary: binary, size: size, rounds: rounds, hostCount: hostCount}
		sites = append(sites, s)
		return s
	}
	addPair := func(size, rounds int) busyPair {
		if op.isNew {
			return busyPair{current: add("", size, rounds)}
		}
		return busyPair{add("", size, rounds), add(released(t, latestRelease), size, rounds)}
	}

	var usual, tenfold busyPair
	if isSmoke {
		usual = addPair(2, 1)
		tenfold = usual
	} else {
		usual, tenfold = addPair(op.usual, rounds), addPair(10*op.usual, tenfoldRounds)
	}
	var baseline busyPair
	if op.baseline > 0 {
		baseline = addPair(op.baseline, rounds)
	}
	op.measure(t, sites)

	table := busyRow(fmt.Sprintf(op.rows[0], usual.current.size), busyCells(usual, tenfold, 0)...)
	switch {
	case op.baseline > 0:
		table += busyRow(op.rows[1], busyCells(baseline, tenfold, 0)...)
	case len(op.rows) > 1:
		table += busyRow(op.rows[1], busyCells(usual, tenfold, 1)...)
	}
	return table
}

// measure prepares the sites concurrently, and then lets them take turns, in an order that rotates.
func (op busyOperation) measure(t *testing.T, sites []*busySite) {
	var prepared sync.WaitGroup
	rounds := 0
	for _, s := range sites {
		prepared.Go(func() { s.perform = op.prepare(t, s) })
		rounds = max(rounds, s.rounds)
	}
	prepared.Wait()
	if t.Failed() {
		t.FailNow()
	}

	for round := range rounds {
		for i := range sites {
			s := sites[(round+i)%len(sites)]
			if round >= s.rounds {
				continue
			}
			for row, result := range s.perform() {
				s.results[row] = append(s.results[row], result)
			}
		}
	}

	for _, s := range sites {
		build := "this build"
		if s.binary != "" {
			build = latestRelease
		}
		t.Logf("%s, size %d, %s: %.4g", op.name, s.size, build, s.results[:len(op.rows)])
	}
}

// busyPair is both builds at one size. release is nil for a new operation.
type busyPair struct{ current, release *busySite }

func (p busyPair) toRelease(row int) string {
	if p.release == nil || slices.Contains(p.release.results[row], 0) {
		return "–"
	}
	return fmt.Sprintf("%.2f", middleRatio(p.current.results[row], p.release.results[row]))
}

// busyCells returns this build's results at both sizes, their ratio, and the ratio of each to the release.
func busyCells(usual, tenfold busyPair, row int) []string {
	small, large := middle(usual.current.results[row]), middle(tenfold.current.results[row])
	ratio := "–"
	if small > 0 {
		ratio = fmt.Sprintf("%.1f", large/small)
	}
	return []string{formatResult(small), formatResult(large), ratio, usual.toRelease(row), tenfold.toRelease(row)}
}

// formatResult rounds to a whole number, but keeps two digits of a small one.
func formatResult(x float64) string {
	if x < 10 {
		return fmt.Sprintf("%.2g", x)
	}
	digits := fmt.Sprintf("%.0f", x)
	if thousands := len(digits) - 3; thousands > 0 {
		return digits[:thousands] + "," + digits[thousands:]
	}
	return digits
}

func busyRow(title string, cells ...string) string {
	const columns = 5
	return "| " + title + " | " + strings.Join(cells, " | ") + strings.Repeat(" |", 1+columns-len(cells)) + "\n"
}

// newHost adds a host that has the site's build, and does not launch it.
func (s *busySite) newHost(t *testing.T, opts netlab.HostOptions) *netlab.Host {
	h := newHosts(t, s.lab, opts, fmt.Sprint("host", s.hostCount.Add(1)))[0]
	if s.binary != "" {
		install(t, s.binary, h)
	}
	return h
}

// launch adds a host with a mesh of its own.
func (s *busySite) launch(t *testing.T, flags ...string) *netlab.Host {
	h := s.newHost(t, netlab.HostOptions{})
	launchMesh(t, []*netlab.Host{h}, flags...)
	return h
}

// launchDocker adds a Docker host with a mesh of its own. Its container "resident" keeps the network weft in use.
func (s *busySite) launchDocker(t *testing.T) *netlab.Host {
	h := s.newHost(t, netlab.HostOptions{Docker: true})
	withNetwork(t, []*netlab.Host{h})
	docker(t, h, "run", "-d", "--name", "resident", "--network", "weft", "--stop-signal", "KILL",
		"busybox", "sleep", "1d")
	return h
}

// quietInterval is how long processes must be quiet for an operation to count as complete.
const quietInterval = 300 * time.Millisecond

// awaitQuiet waits until the processes together have used less than 4 % of a core for one interval. It returns the CPU
// time that each has used since its start.
func awaitQuiet(t *testing.T, interval time.Duration, pids ...int) []time.Duration {
	t.Helper()
	used := make([]time.Duration, len(pids))
	usedSinceLastCall := func() (sum time.Duration) {
		for i, pid := range pids {
			now := cpuTime(t, pid)
			sum += now - used[i]
			used[i] = now
		}
		return sum
	}

	usedSinceLastCall()
	eventually(t, 2*time.Minute, "the processes are quiet", func() error {
		time.Sleep(interval)
		if recent := usedSinceLastCall(); recent > interval/25 {
			return fmt.Errorf("they used %v of CPU time in %v", recent, interval)
		}
		return nil
	})
	return used
}

// cpuMillis returns a function that calls f, and returns the CPU time of each process in milliseconds. That includes
// the work that f leaves for the background.
func cpuMillis(t *testing.T, f func(), pids ...int) func() []float64 {
	awaitQuiet(t, quietInterval, pids...)
	return func() (millis []float64) {
		var before []time.Duration
		for _, pid := range pids {
			before = append(before, cpuTime(t, pid))
		}

		f()

		for i, after := range awaitQuiet(t, quietInterval, pids...) {
			millis = append(millis, (after-before[i]).Seconds()*1000)
		}
		return millis
	}
}
