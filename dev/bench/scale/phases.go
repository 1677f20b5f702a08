package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"weft/dev/bench/harness"
	"weft/dev/bench/measure"
	"weft/dev/bench/scale/stubs"
)

// join launches each router, and then gives it its containers.
func join(ctx context.Context, _ options, sites []*site) error {
	for _, s := range sites {
		if err := s.join(ctx); err != nil {
			return fmt.Errorf("join %d members: %w", s.size, err)
		}
		fmt.Fprintf(os.Stderr, "%d members: joined after %.1f s\n", s.size, s.result.join.Seconds())

		for i := range containers {
			if _, err := s.startContainer(ctx, fmt.Sprint("first", i)); err != nil {
				return fmt.Errorf("start a container among %d members: %w", s.size, err)
			}
		}
	}
	return nil
}

// join measures the time from `weft launch` until every tunnel is up and every name resolves.
func (s *site) join(ctx context.Context) error {
	before, err := s.usage()
	if err != nil {
		return err
	}

	began := time.Now()
	if err := s.launch(ctx); err != nil {
		return err
	}

	const every = 100 * time.Millisecond
	resolved := map[string]bool{}
	for i := range s.size * containers {
		for _, name := range stubs.Names(i/containers, i%containers) {
			if resolved[name] {
				continue
			}
			if err := s.awaitName(name, every); err != nil {
				return err
			}
			resolved[name] = true
		}
	}

	err = harness.Await(patience, every, func() error {
		err := s.members.ask(askCounts, &s.result.counts)
		if err == nil && s.result.counts.Tunnels != s.size {
			return fmt.Errorf("only %d tunnels are up", s.result.counts.Tunnels)
		}
		return err
	})

	s.result.join = time.Since(began)
	after, usageErr := s.usage()
	s.result.joinCPU = after.since(before)
	return errors.Join(err, usageErr)
}

// measureCPU returns the CPU time that each site uses during a phase, and the phase's duration.
func measureCPU(sites []*site, phase func() error) (used []usage, took time.Duration, err error) {
	sample := func() (all []usage) {
		for _, s := range sites {
			u, usageErr := s.usage()
			all, err = append(all, u), errors.Join(err, usageErr)
		}
		return all
	}

	before := sample()
	began := time.Now()
	err = errors.Join(phase(), err)
	took = time.Since(began)

	for i, after := range sample() {
		used = append(used, after.since(before[i]))
	}
	return used, took, err
}

// idle measures CPU time and the highest memory use while nothing changes.
func idle(_ context.Context, opts options, sites []*site) error {
	time.Sleep(opts.settle)

	fmt.Fprintln(os.Stderr, "measuring idle hosts for", opts.idle)
	used, took, err := measureCPU(sites, func() error {
		for began := time.Now(); time.Since(began) < opts.idle; time.Sleep(min(time.Second, opts.idle)) {
			for _, s := range sites {
				resident, err := measure.Resident.MiB(s.pids...)
				if err != nil {
					return err
				}
				s.result.residentMiB = max(s.result.residentMiB, resident)
			}
		}
		return nil
	})

	for i, u := range used {
		sites[i].result.idleCPU, sites[i].result.idleFor = u, took
	}
	return err
}

// takeTurns lets the sites start containers in turn. start returns the latency.
func takeTurns(
	opts options, sites []*site, phase string, start func(s *site, round int) (time.Duration, error),
) ([]starts, error) {
	all := make([]starts, len(sites))
	fmt.Fprintln(os.Stderr, "measuring", phase, "starts")
	used, took, err := measureCPU(sites, func() error {
		for round := range opts.starts {
			for i, s := range sites {
				latency, err := start(s, round)
				if err != nil {
					return fmt.Errorf("%s start among %d members: %w", phase, s.size, err)
				}
				all[i].latencies = append(all[i].latencies, milliseconds(latency))
				time.Sleep(opts.gap)
			}
		}
		return nil
	})

	for i, u := range used {
		r := sites[i].result
		background := time.Duration(float64(r.idleCPU.weft) * took.Seconds() / r.idleFor.Seconds())
		all[i].cpu = (u.weft - background) / time.Duration(opts.starts)
	}
	return all, err
}

// startRemote measures the time from a member's write until the real host resolves the new container's name.
func startRemote(_ context.Context, opts options, sites []*site) error {
	all, err := takeTurns(opts, sites, "remote", func(s *site, _ int) (time.Duration, error) {
		var name string
		began := time.Now()
		err := s.members.ask(askStart, &name)
		if err == nil {
			err = s.awaitName(name, 500*time.Microsecond)
		}
		return time.Since(began), err
	})

	for i, s := range sites {
		s.result.remote = all[i]
	}
	return err
}

// startLocal measures the time until the router has attached a container.
func startLocal(ctx context.Context, opts options, sites []*site) error {
	all, err := takeTurns(opts, sites, "local", func(s *site, round int) (time.Duration, error) {
		return s.startContainer(ctx, fmt.Sprint("later", round))
	})
	for i, s := range sites {
		s.result.local = all[i]
	}
	return err
}

// verify checks that each router has kept the whole mesh: one that had lost its members would be cheap too.
func verify(ctx context.Context, _ options, sites []*site) error {
	for _, s := range sites {
		if err := s.members.ask(askCounts, &s.result.counts); err != nil {
			return err
		}
		if _, err := s.host.CheckPeers(ctx, s.size); err != nil {
			return err
		}
	}
	return nil
}
