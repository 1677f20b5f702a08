// Command benchchurn checks that a mesh costs no more after many networks than after half as many; see
// `make bench-churn`.
//
// Three real routers run projects in rounds, three at a time. A project is a Docker network with a new name and without
// --subnet, which two hosts create concurrently. Its workloads are bare network namespaces that are attached as by the
// CNI plugin; they have names, and share a virtual IP. The project checks their addresses and a connection between the
// hosts, and removes everything again.
//
// Costs are sampled while a round's workloads run. Between some rounds, one router is killed and launched again. Its
// memory is not sampled, since a restart would hide a leak. Finally, each host is cut off in turn while the others
// start workloads.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"weft/internal/netlab"
)

// options are the command's flags.
type options struct {
	binary              string
	networks, workloads int
	samples, restarts   int // in each half
	pace                time.Duration
	limits              bool
}

func main() {
	var opts options
	flag.StringVar(&opts.binary, "weft", "bin/weft", "the build under test")
	flag.IntVar(&opts.networks, "networks", 2000, "number of networks, rounded up to a multiple of 6")
	flag.IntVar(&opts.workloads, "workloads", 10, "workloads in each network")
	flag.IntVar(&opts.samples, "samples", 100, "samples of the costs in each half")
	flag.IntVar(&opts.restarts, "restarts", 15, "restarts of a router in each half")
	flag.DurationVar(&opts.pace, "pace", 1500*time.Millisecond,
		"least time per round; released addresses are held for 30 s, so their number depends on the rate")
	flag.BoolVar(&opts.limits, "limits", true, "fail if a cost grows by more than a tenth")
	flag.Parse()

	if min(opts.networks, opts.samples, opts.restarts) < 1 || opts.workloads < 2 {
		fmt.Fprintln(os.Stderr, "benchchurn: -networks, -samples and -restarts must be at least 1, and -workloads 2")
		os.Exit(2)
	}

	if err := run(context.Background(), opts); err != nil {
		fmt.Fprintln(os.Stderr, "benchchurn:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, opts options) (err error) {
	if opts.binary, err = filepath.Abs(opts.binary); err != nil {
		return err
	}

	// Remove what an interrupted run has left.
	if err := netlab.Sweep(); err != nil {
		return err
	}
	lab, err := netlab.New(netlab.Options{Name: "benchchurn"})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.Close()) }()

	f, err := newFleet(ctx, lab, opts.binary)
	if err != nil {
		return err
	}

	var halves [2]half
	for i := range halves {
		if halves[i], err = f.runHalf(ctx, opts); err != nil {
			f.printLogs()
			return err
		}
	}
	grown := printHalves(halves[0], halves[1])

	if err := f.survivesAnyHost(ctx); err != nil {
		f.printLogs()
		return err
	}
	if opts.limits && len(grown) > 0 {
		return fmt.Errorf("grew by more than a tenth: %q", grown)
	}
	return nil
}
