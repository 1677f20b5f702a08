package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"text/tabwriter"

	"weft/dev/bench/measure"
)

// figure is one of those that are measured in a round.
type figure int

const (
	smallCPU figure = iota
	smallAll
	bulkCPU
	bulkAll
	memory
	smallRate
	stream1
	stream4
	pingIdle
	pingLoad
	virtualAll
	flowsAll
	newFlowsAll
	figures
)

var about = [figures]struct {
	title  string
	digits int
	more   bool // is better
}{
	smallCPU:  {"device µs/small", 1, false},
	smallAll:  {"total µs/small", 1, false},
	bulkCPU:   {"device µs/bulk", 1, false},
	bulkAll:   {"total µs/bulk", 1, false},
	memory:    {"memory MiB", 0, false},
	smallRate: {"1000 small/s", 0, true},
	stream1:   {"TCP Gbit/s", 2, true},
	stream4:   {"4 TCP Gbit/s", 2, true},
	pingIdle:  {"ping µs", 0, false},
	pingLoad:  {"loaded ping µs", 0, false},

	virtualAll:  {"virtual IP µs", 2, false},
	flowsAll:    {"10,000 flows µs", 2, false},
	newFlowsAll: {"new flows µs", 2, false},
}

// legend explains the tables and the titles in about.
const legend = `Cells show the median of the rounds (minimum-maximum). Round 0 is a warm-up and does not count.
  small, bulk   a 64-byte UDP packet, a full-size TCP packet
  device µs     CPU time per packet of the encrypting processes on both hosts
  total µs      the same plus the sender and the receiver
  1000 small/s  thousands of small packets per second
  4 TCP         four concurrent streams
  loaded ping   RTT beside one TCP stream
  virtual IP, 10,000 flows, new flows
                total µs per small packet through a virtual IP, in one of 10,000 flows, and in a new flow
A missed target is only reported. The command fails on a regression.

`

type result [figures]float64

// comparison is what was measured, in the order in which it is printed.
type comparison []row

type row struct {
	path   string
	rounds []result
}

func formatSpread(s measure.Spread, digits int) string {
	// These values mean that no process encrypts on the path.
	if s.Max == 0 || math.IsInf(s.Min, 0) {
		return "-"
	}
	return s.Format(digits)
}

func (r row) of(f figure) measure.Spread {
	var all []float64
	for _, x := range r.rounds {
		all = append(all, x[f])
	}
	return measure.SpreadOf(all)
}

// to returns the ratio of r to o, computed within each round.
func (r row) to(o row, f figure) measure.Spread {
	var all []float64
	for i, x := range r.rounds {
		all = append(all, x[f]/o.rounds[i][f])
	}
	return measure.SpreadOf(all)
}

// row finds a path; nil if it was not measured.
func (c comparison) row(path string) *row {
	if i := slices.IndexFunc(c, func(r row) bool { return r.path == path }); i >= 0 {
		return &c[i]
	}
	return nil
}

// print writes a table of the figures, and one of weft's ratios to the other paths.
func (c comparison) print(to io.Writer, title string, fs []figure) error {
	err := c.table(to, fs, title, func(r row, f figure) string { return formatSpread(r.of(f), about[f].digits) })
	ours := c.row("weft")
	if err != nil || ours == nil || len(c) == 1 {
		return err
	}

	others := slices.DeleteFunc(slices.Clone(c), func(r row) bool { return r.path == "weft" })
	return others.table(to, fs, "weft relative to", func(r row, f figure) string {
		return formatSpread(ours.to(r, f), 2)
	})
}

func (c comparison) table(to io.Writer, fs []figure, title string, cell func(row, figure) string) error {
	t := tabwriter.NewWriter(to, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "%s\t", title)
	for _, f := range fs {
		fmt.Fprintf(t, "%s\t", about[f].title)
	}
	fmt.Fprintln(t)

	for _, r := range c {
		fmt.Fprintf(t, "%s\t", r.path)
		for _, f := range fs {
			fmt.Fprintf(t, "%s\t", cell(r, f))
		}
		fmt.Fprintln(t)
	}

	fmt.Fprintln(t)
	return t.Flush()
}
