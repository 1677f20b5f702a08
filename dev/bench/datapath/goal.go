package main

import (
	"errors"
	"fmt"
	"io"
)

// goal is a target and a limit for the ratio of weft to another path. Missing the target is only reported. The limit
// is the current result less a margin for noise, so a ratio beyond it is a regression. A zero target means that
// there is only the limit.
type goal struct {
	figure        figure
	other         string
	target, limit float64
}

var crossHostGoals = []goal{
	{smallRate, "wireguard-go", 4, 3.2},
	{smallAll, "wireguard-go", 0, 0.35},
	{stream1, "wireguard-go", 0, 1.4},
	{stream4, "wireguard-go", 0, 1.4},
	{pingLoad, "wireguard-go", 0.4, 0.6},
	{memory, "wireguard-go", 0.1, 0.15},
}

// sameHostGoals has the goals with and without br_netfilter.
var sameHostGoals = map[bool][]goal{
	true:  {{smallRate, "docker", 1.25, 1}, {stream1, "docker", 0.95, 0.8}},
	false: {{smallRate, "docker", 0.95, 0.75}, {stream1, "docker", 0.95, 0.8}},
}

// missGoals bound the CPU time per packet, so that a miss loses 10 % of the packet rate, and at worst 20 %.
var missGoals = []goal{
	{virtualAll, uncached, 1.11, 1.25},
	{flowsAll, uncached, 1.11, 1.25},
	{newFlowsAll, uncached, 1.11, 1.25},
}

// judge reports which targets the medians meet, and returns an error for each regression. It skips goals whose paths
// were not measured.
func (c comparison) judge(to io.Writer, title string, goals []goal) error {
	var errs []error
	for _, g := range goals {
		ours, other := c.row("weft"), c.row(g.other)
		if ours == nil || other == nil {
			continue
		}

		got := ours.to(*other, g.figure).Median
		bound := "at most"
		within := func(x float64) bool { return got <= x }
		if about[g.figure].more {
			bound, within = "at least", func(x float64) bool { return got >= x }
		}

		ratio := fmt.Sprintf("%s: %s is %.2f of %s's", title, about[g.figure].title, got, g.other)
		verdict, kind, value := "missed", "target", g.target
		if value == 0 {
			kind, value = "limit", g.limit
		}
		if within(value) {
			verdict = "met"
		}
		fmt.Fprintf(to, "%-6s  %s (%s: %s %g)\n", verdict, ratio, kind, bound, value)

		if !within(g.limit) {
			errs = append(errs, fmt.Errorf("regression: %s (limit: %s %g)", ratio, bound, g.limit))
		}
	}

	fmt.Fprintln(to)
	return errors.Join(errs...)
}
