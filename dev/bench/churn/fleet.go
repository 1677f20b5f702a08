package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"weft/dev/bench/harness"
	"weft/internal/netlab"
)

const (
	hosts     = 3
	restarted = 1 // the index of the host whose router is restarted

	// patience limits each wait. It is also how long Docker waits for the driver.
	patience     = 30 * time.Second
	pollInterval = 20 * time.Millisecond
)

// fleet is the mesh under test.
type fleet struct {
	lab      *netlab.Lab
	nodes    []*node
	projects int          // started so far
	lasting  netip.Prefix // the subnet of the network that all hosts have from the start
}

const lastingName = "lasting"

func newFleet(ctx context.Context, lab *netlab.Lab, binary string) (*fleet, error) {
	f := &fleet{lab: lab}
	routers := make([]*harness.Router, hosts)
	for i := range hosts {
		h, err := lab.Host(fmt.Sprint("host", i+1), netlab.HostOptions{Docker: true})
		if err != nil {
			return nil, err
		}
		routers[i] = &harness.Router{Host: h, Binary: binary}
		f.nodes = append(f.nodes, &node{routers[i]})
	}

	err := harness.LaunchMesh(ctx, routers, 1)
	if err != nil {
		return nil, err
	}

	for _, n := range f.nodes {
		if f.lasting, err = n.createNetwork(ctx, lastingName); err != nil {
			return nil, err
		}
	}
	return f, f.awaitConnected(ctx)
}

// each runs do for 0 to n-1 concurrently.
func each(n int, do func(i int) error) error { return harness.Each(n, n, do) }

// awaitConnected waits until every host has a direct tunnel to the others, and knows that they are alive.
func (f *fleet) awaitConnected(ctx context.Context) error {
	return each(hosts, func(i int) error {
		return harness.Await(patience, pollInterval, func() error {
			_, err := f.nodes[i].CheckPeers(ctx, hosts-1)
			return err
		})
	})
}

// runHalf runs half of the projects. Restarts are spread over it, because oplogs grow and shrink in cycles.
func (f *fleet) runHalf(ctx context.Context, opts options) (half, error) {
	result, began := half{peaks: costs{}}, time.Now()
	rounds := (opts.networks + 2*hosts - 1) / (2 * hosts)
	for round := 1; round <= rounds; round++ {
		next := time.Now().Add(opts.pace)
		due := func(times int) bool { return (rounds-round)%max(rounds/times, 1) == 0 }

		projects := make([]*project, hosts)
		for i := range projects {
			projects[i] = f.newProject(f.nodes[i], f.nodes[(i+1)%hosts])
		}
		if err := each(hosts, func(i int) error { return projects[i].up(ctx, opts.workloads) }); err != nil {
			return result, err
		}
		if err := checkDistinct(projects); err != nil {
			return result, err
		}

		if due(opts.samples) {
			if err := f.sample(ctx, result.peaks); err != nil {
				return result, err
			}
		}

		if err := each(hosts, func(i int) error { return projects[i].down(ctx) }); err != nil {
			return result, err
		}
		if due(5) {
			fmt.Fprintf(os.Stderr, "%d networks, %.0f s into this half: %v\n",
				f.projects, time.Since(began).Seconds(), result.peaks)
		}

		time.Sleep(time.Until(next))
		reference, err := f.nodes[restarted].timeReference(ctx)
		if err != nil {
			return result, err
		}
		result.addStarts(projects, reference)

		if !due(opts.restarts) {
			continue
		}
		took, err := f.nodes[restarted].restart(ctx)
		if err == nil {
			err = f.awaitConnected(ctx)
		}
		if err != nil {
			return result, err
		}
		result.restarts.add(took, reference)
	}
	return result, nil
}

// survivesAnyHost cuts off each host in turn. Before they can have noticed, the others start workloads in the default
// subnet, in an old network and in a new one.
func (f *fleet) survivesAnyHost(ctx context.Context) error {
	for i, lost := range f.nodes {
		others := slices.Delete(slices.Clone(f.nodes), i, i+1)
		if err := each(len(others), func(j int) error { return f.lab.Cut(lost.Host, others[j].Host) }); err != nil {
			return err
		}

		began := time.Now()
		p := f.newProject(others...)
		err := each(len(others), func(j int) error {
			for network, subnet := range map[string]netip.Prefix{"weft": {}, lastingName: f.lasting} {
				if _, err := others[j].start(ctx, fmt.Sprint(network, "-", i), network, subnet); err != nil {
					return err
				}
			}
			return nil
		})
		if err == nil {
			err = p.up(ctx, len(others))
		}
		if err != nil {
			return fmt.Errorf("without %s: %w", lost.Name(), err)
		}
		fmt.Printf("without %s, the others started their workloads in %.1f s\n",
			lost.Name(), time.Since(began).Seconds())

		if err := each(len(others), func(j int) error { return f.lab.Heal(lost.Host, others[j].Host) }); err != nil {
			return err
		}
		if err := f.awaitConnected(ctx); err != nil {
			return err
		}
	}
	return nil
}

// printLogs prints the end of each router's log.
func (f *fleet) printLogs() {
	for _, n := range f.nodes {
		n.PrintLog()
	}
}
