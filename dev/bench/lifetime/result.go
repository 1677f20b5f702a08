package main

import (
	"errors"
	"fmt"
	"os"
	"text/tabwriter"

	"weft/dev/bench/measure"
)

// The limits for the oldest mesh, compared with the new one.
const (
	maxExtraSeconds = 1.0 // of CPU time, for a restart or a join
	maxMemoryRatio  = 1.5
)

// result holds the measurements of one mesh. They cover the routers, without their WireGuard devices.
type result struct {
	entries              int       // in all oplogs, before the first round
	restart, join, admit []float64 // CPU seconds, by round
	joinKiB              []float64
	residentMiB          float64
	idlePercent          float64
}

// rows returns the labels and values to print.
func (r result) rows() [][2]string {
	return [][2]string{
		{"oplog entries", fmt.Sprint(r.entries)},
		{"restart: CPU (s)", measure.SpreadOf(r.restart).Format(2)},
		{"join: CPU of the new host (s)", measure.SpreadOf(r.join).Format(2)},
		{"join: CPU of the member (s)", measure.SpreadOf(r.admit).Format(2)},
		{"join: traffic (KiB)", measure.SpreadOf(r.joinKiB).Format(0)},
		{"idle: highest resident memory (MiB)", fmt.Sprintf("%.0f", r.residentMiB)},
		{"idle: CPU (% of a core)", fmt.Sprintf("%.2f", r.idlePercent)},
	}
}

func printResults(sites []*site) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "removed workers (synthetic)")
	for _, s := range sites {
		fmt.Fprint(table, "\t", s.workers)
	}

	for i, row := range sites[0].result.rows() {
		fmt.Fprint(table, "\n", row[0])
		for _, s := range sites {
			fmt.Fprint(table, "\t", s.result.rows()[i][1])
		}
	}

	fmt.Fprintln(table)
	return table.Flush()
}

func checkLimits(fresh, oldest result) error {
	var errs []error
	check := func(what string, got, limit float64) {
		if got > limit {
			errs = append(errs, fmt.Errorf("%s is %.2f; the limit is %v", what, got, limit))
		}
	}
	extra := func(from, to []float64) float64 { return measure.SpreadOf(to).Median - measure.SpreadOf(from).Median }

	check("the extra CPU time of a restart, in seconds,", extra(fresh.restart, oldest.restart), maxExtraSeconds)
	check("the extra CPU time of a join, in seconds,", extra(fresh.join, oldest.join), maxExtraSeconds)
	check("the extra CPU time of admitting a host, in seconds,", extra(fresh.admit, oldest.admit), maxExtraSeconds)
	check("memory, relative to the new mesh,", oldest.residentMiB/fresh.residentMiB, maxMemoryRatio)
	return errors.Join(errs...)
}
