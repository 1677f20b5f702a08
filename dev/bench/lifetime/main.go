// Command benchlifetime compares real routers in a new mesh with those in meshes that have had many workers; see
// `make bench-lifetime`.
//
// Each mesh has its own lab, and three real voters. Its history is synthetic: package history writes the joins and
// removals of 400 workers at a time into the first host's state file, and the real router then compacts them and
// forgets the workers. So the measurements begin just after a compaction.
//
// The meshes take turns at restarting their first router and at admitting a real worker. They are then measured while
// idle at the same time. A restart and a join include the work of the following -settle.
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

// options are the command's flags.
type options struct {
	binary       string
	histories    []int // numbers of removed workers
	rounds       int
	settle, idle time.Duration
	limits       bool
}

func main() {
	opts := options{histories: []int{0}}
	flag.StringVar(&opts.binary, "weft", "bin/weft", "the build under test")
	workers := flag.String("workers", "400,4000", "numbers of removed workers, comma-separated and ascending")
	flag.IntVar(&opts.rounds, "rounds", 3, "number of restarts and of joins in each mesh")
	flag.DurationVar(&opts.settle, "settle", 3*time.Second, "pause for the work that follows a restart or a join")
	flag.DurationVar(&opts.idle, "idle", time.Minute, "length of the idle measurement")
	flag.BoolVar(&opts.limits, "limits", true, "fail if the oldest mesh exceeds a limit")
	flag.Parse()

	for text := range strings.SplitSeq(*workers, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < minWorkers || opts.rounds < 1 {
			fmt.Fprintf(os.Stderr, "benchlifetime: -workers needs at least %d, and -rounds at least 1\n", minWorkers)
			os.Exit(2)
		}
		opts.histories = append(opts.histories, n)
	}

	if err := run(context.Background(), opts); err != nil {
		fmt.Fprintln(os.Stderr, "benchlifetime:", err)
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
			if err != nil && len(s.members) > 0 {
				s.members[0].PrintLog()
			}
			err = errors.Join(err, s.lab.Close())
		}
	}()
	for _, workers := range opts.histories {
		s := &site{options: opts, workers: workers}
		if s.lab, err = netlab.New(netlab.Options{Name: "benchlifetime"}); err != nil {
			return err
		}
		sites = append(sites, s)
	}

	steps := []func(*site, context.Context) error{(*site).wear, (*site).addVoters, (*site).awaitVoters}
	for range opts.rounds {
		steps = append(steps, (*site).restart, (*site).join)
	}
	for _, step := range steps {
		for _, s := range sites {
			if err := step(s, ctx); err != nil {
				return fmt.Errorf("mesh with %d removed workers: %w", s.workers, err)
			}
		}
	}
	if err := measureIdle(sites, opts.idle); err != nil {
		return err
	}

	if err := printResults(sites); err != nil || !opts.limits {
		return err
	}
	return checkLimits(sites[0].result, sites[len(sites)-1].result)
}
