package main

import (
	"errors"
	"fmt"
	"os"
	"text/tabwriter"
	"time"

	"weft/dev/bench/measure"
	"weft/internal/netlab"
)

// wanStep is a command that a user runs on the second of two hosts.
type wanStep struct {
	title   string
	prepare [2]string // scripts for both hosts, which are not timed
	script  string
	limit   float64 // in round trips
	// pause lets the requests for space finish that earlier steps have left to the background. They are serial, so
	// this step would count them too.
	pause bool
}

// judgedFrom is the RTT from which round trips are checked against their limits. Below it, Docker's own time varies by
// more than one.
const judgedFrom = 500 * time.Millisecond

const (
	runOn         = `docker run -d --stop-timeout 0 --network `
	sleeper       = ` busybox sleep 1d`
	createNetwork = `docker network create -d weft --ipam-driver weft `
	awaitNetwork  = `until docker network inspect weft >/dev/null 2>&1; do sleep 0.02; done`
)

var wanSteps = []wanStep{
	{
		title:  "join",
		script: `weft launch --no-port-mapping --token-file /run/token $peer`,
		limit:  14,
	},
	{
		title:   "first container",
		prepare: [2]string{"", awaitNetwork},
		script:  runOn + "weft" + sleeper,
		limit:   4.5,
	},
	{
		title:  "next container",
		script: runOn + "weft" + sleeper,
		limit:  1,
	},
	{
		title:   "first on an existing network",
		prepare: [2]string{createNetwork + "shop; " + runOn + "shop" + sleeper, createNetwork + "shop"},
		script:  runOn + "shop" + sleeper,
		limit:   4.5,
		pause:   true,
	},
	{
		title:   "first on a new network",
		prepare: [2]string{"", createNetwork + "blog"},
		script:  runOn + "blog" + sleeper,
		limit:   8.5,
		pause:   true,
	},
}

// wanSteps prints how long each step takes at each RTT, and how many round trips that is.
func (b bench) wanSteps() error {
	lan, err := b.timeSteps(0)
	if err != nil {
		return err
	}

	table := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, "RTT\tstep\tseconds\tround trips")
	for i, s := range wanSteps {
		fmt.Fprintf(table, "0\t%s\t%s\t\n", s.title, lan[i].Format(2))
	}

	var regressions []error
	for _, rtt := range b.rtts {
		took, err := b.timeSteps(rtt)
		if err != nil {
			return err
		}
		for i, s := range wanSteps {
			trips := (took[i].Median - lan[i].Median) / rtt.Seconds()
			fmt.Fprintf(table, "%v\t%s\t%s\t%.1f\n", rtt, s.title, took[i].Format(2), trips)
			if b.limits && rtt >= judgedFrom && trips > s.limit {
				regressions = append(regressions, fmt.Errorf(
					"regression: %s takes %.1f round trips at %v (limit: at most %g)", s.title, trips, rtt, s.limit))
			}
		}
	}

	fmt.Fprintln(table)
	return errors.Join(append(regressions, table.Flush())...)
}

// timeSteps returns the seconds that each step takes at an RTT.
func (b bench) timeSteps(rtt time.Duration) ([]measure.Spread, error) {
	seconds := make([][]float64, len(wanSteps))
	for range b.rounds {
		lab, err := netlab.New(netlab.Options{Name: "benchwan"})
		if err != nil {
			return nil, err
		}
		err = b.timeRound(lab, rtt, seconds)
		if err := errors.Join(err, lab.Close()); err != nil {
			return nil, fmt.Errorf("at an RTT of %v: %w", rtt, err)
		}
	}

	spreads := make([]measure.Spread, len(seconds))
	for i, rounds := range seconds {
		spreads[i] = measure.SpreadOf(rounds)
	}
	return spreads, nil
}

// timeRound runs the steps once on two new hosts, and appends their durations to seconds.
func (b bench) timeRound(lab *netlab.Lab, rtt time.Duration, seconds [][]float64) error {
	p, err := dockerPair(lab, b.bin)
	if err != nil {
		return err
	}
	if err := lab.Impair(p.hosts[0], p.hosts[1], wanLink(rtt)); err != nil {
		return err
	}

	run := func(host int, script string) (string, error) { return p.sh(host, "PATH="+p.bin+":$PATH\n"+script) }
	token, err := run(0, `weft launch --no-port-mapping >&2; weft token`)
	if err != nil {
		return err
	}
	if err := p.hosts[1].WriteFile("/run/token", []byte(token), 0o600); err != nil {
		return err
	}

	for i, s := range wanSteps {
		if s.pause {
			time.Sleep(time.Second + 4*rtt)
		}
		for host, script := range s.prepare {
			if _, err := run(host, script); err != nil {
				return fmt.Errorf("prepare %s: %w", s.title, err)
			}
		}

		began := time.Now()
		if _, err := run(1, s.script); err != nil {
			return fmt.Errorf("%s: %w", s.title, err)
		}
		seconds[i] = append(seconds[i], time.Since(began).Seconds())
	}
	return nil
}

// dockerPair creates two hosts with Docker and the image busybox.
func dockerPair(lab *netlab.Lab, bin string) (*pair, error) {
	p := &pair{name: "weft", bin: bin}
	for i := range p.hosts {
		h, err := lab.Host(fmt.Sprint("host", i+1), netlab.HostOptions{Docker: true})
		if err != nil {
			return nil, err
		}
		if err := h.ImportImage("busybox"); err != nil {
			return nil, err
		}
		p.hosts[i] = h
	}
	return p, nil
}
