package main

import (
	"errors"
	"fmt"
	"os"
	"text/tabwriter"
	"time"

	"weft/dev/bench/measure"
	"weft/dev/bench/scale/stubs"
)

// The limits for the largest mesh catch regressions: they leave room for noise above the results for 1,000 members in
// docs/performance.md.
const (
	maxJoin        = 20 * time.Second
	maxIdlePercent = 4.5
	maxResidentMiB = 230.0
	maxLocalRatio  = 1.5 // of a local start to that in the smallest mesh
)

// result holds the measurements of one site.
type result struct {
	join          time.Duration
	joinCPU       usage
	idleCPU       usage
	idleFor       time.Duration
	residentMiB   float64
	remote, local starts
	counts        stubs.Counts
}

// starts describes a series of container starts.
type starts struct {
	latencies []float64     // in milliseconds
	cpu       time.Duration // of router and device for each, beyond their idle use
}

func (s starts) latency() measure.Spread { return measure.SpreadOf(s.latencies) }

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

// percent converts CPU time during the idle measurement to a share of one core.
func (r result) percent(cpu time.Duration) float64 { return 100 * cpu.Seconds() / r.idleFor.Seconds() }

// rows returns the labels and values to print.
func (r result) rows() [][2]string {
	number := func(v float64, digits int) string { return fmt.Sprintf("%.*f", digits, v) }
	return [][2]string{
		{"join (s)", number(r.join.Seconds(), 1)},
		{"join: CPU (s)", number(r.joinCPU.weft.Seconds(), 1)},
		{"idle: CPU (% of a core)", number(r.percent(r.idleCPU.weft), 2)},
		{"idle: of that, the router", number(r.percent(r.idleCPU.router), 2)},
		{"idle: highest resident memory (MiB)", number(r.residentMiB, 0)},
		{"remote start: until it resolves (ms)", r.remote.latency().Format(1)},
		{"remote start: CPU (ms)", number(milliseconds(r.remote.cpu), 1)},
		{"local start (ms)", r.local.latency().Format(1)},
		{"local start: CPU (ms)", number(milliseconds(r.local.cpu), 1)},
		{"oplog syncs", fmt.Sprint(r.counts.Syncs)},
		{"members wrongly suspected", fmt.Sprint(r.counts.Suspicions)},
		{"the stubs' CPU: join (s)", number(r.joinCPU.members.Seconds(), 1)},
		{"the stubs' CPU: idle (% of a core)", number(r.percent(r.idleCPU.members), 2)},
	}
}

func printResults(sites []*site) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "simulated members")
	for _, s := range sites {
		fmt.Fprint(table, "\t", s.size)
	}

	for i, row := range sites[0].result.rows() {
		fmt.Fprint(table, "\n", row[0])
		for _, s := range sites {
			fmt.Fprint(table, "\t", s.result.rows()[i][1])
		}
	}

	fmt.Fprint(table, "\nlocal start, relative to the smallest mesh")
	for _, s := range sites {
		fmt.Fprintf(table, "\t%.2f", localRatio(sites[0].result, s.result))
	}

	fmt.Fprintln(table)
	return table.Flush()
}

func localRatio(smallest, r result) float64 {
	return r.local.latency().Median / smallest.local.latency().Median
}

func checkLimits(smallest, largest result) error {
	var errs []error
	check := func(what string, got, limit float64) {
		if got > limit {
			errs = append(errs, fmt.Errorf("%s is %.2f; the limit is %v", what, got, limit))
		}
	}

	check("the join, in seconds,", largest.join.Seconds(), maxJoin.Seconds())
	check("idle CPU, in percent,", largest.percent(largest.idleCPU.weft), maxIdlePercent)
	check("memory, in MiB,", largest.residentMiB, maxResidentMiB)
	check("a local start, relative to the smallest mesh,", localRatio(smallest, largest), maxLocalRatio)
	return errors.Join(errs...)
}
