// Command benchscale measures one real router in a mesh of simulated members; see `make bench-scale`, and package stubs
// for the members.
//
// Each mesh size has its own lab, with the real host and a second namespace for the members. The hosts join one after
// the other. They are then measured while idle at the same time, and take turns at starting containers.
//
// CPU time and memory cover router and device, and a start includes the background work that follows it. An idle period
// of 140 s includes one renewal of every WireGuard session. For the memory just after a join, use
// "-settle 1s -idle 1s -members 1000 -limits=false".
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"weft/internal/netlab"
)

// containers is how many containers each host has.
const containers = 10

// options are the command's flags.
type options struct {
	binary       string
	sizes        []int
	settle, idle time.Duration
	starts       int
	gap          time.Duration
	limits       bool
}

func main() {
	var opts options
	flag.StringVar(&opts.binary, "weft", "bin/weft", "the build under test")
	sizes := flag.String("members", "100,1000", "numbers of simulated members, comma-separated and ascending")
	flag.DurationVar(&opts.settle, "settle", 35*time.Second, "pause before the idle measurement")
	flag.DurationVar(&opts.idle, "idle", 3*time.Minute,
		"length of the idle measurement, by default the lifetime of a WireGuard session")
	flag.IntVar(&opts.starts, "starts", 21, "number of local and of remote container starts")
	flag.DurationVar(&opts.gap, "gap", 500*time.Millisecond, "pause after each start, for the work that follows it")
	flag.BoolVar(&opts.limits, "limits", true, "fail if the largest mesh exceeds a limit")
	serve := flag.Int("serve", 0, "internal: be so many members")
	flag.Parse()

	for text := range strings.SplitSeq(*sizes, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 || opts.starts < 1 {
			fmt.Fprintln(os.Stderr, "benchscale: -members and -starts need numbers of 1 or more")
			os.Exit(2)
		}
		opts.sizes = append(opts.sizes, n)
	}

	var err error
	if *serve > 0 {
		err = serveMembers(*serve)
	} else {
		err = run(context.Background(), opts)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "benchscale:", err)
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

	var sites []*site
	defer func() {
		for _, s := range sites {
			err = errors.Join(err, s.close())
		}
	}()
	for _, n := range opts.sizes {
		s, err := newSite(ctx, opts, n)
		if err != nil {
			return err
		}
		sites = append(sites, s)
	}

	for _, phase := range []func(context.Context, options, []*site) error{join, idle, startRemote, startLocal, verify} {
		if err := phase(ctx, opts, sites); err != nil {
			for _, s := range sites {
				s.host.PrintLog()
			}
			return err
		}
	}

	if err := printResults(sites); err != nil || !opts.limits {
		return err
	}
	return checkLimits(sites[0].result, sites[len(sites)-1].result)
}
