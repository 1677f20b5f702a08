package main

import (
	"context"
	"fmt"
	"net/netip"
)

// project is a network on several hosts, with its workloads.
type project struct {
	name       string
	nodes      []*node
	subnets    []netip.Prefix // that each host has assigned
	containers []container    // spread over the hosts in turn
}

func (f *fleet) newProject(nodes ...*node) *project {
	f.projects++
	return &project{name: fmt.Sprint("job", f.projects), nodes: nodes, subnets: make([]netip.Prefix, len(nodes))}
}

// up creates the network and starts the workloads. The hosts work concurrently.
func (p *project) up(ctx context.Context, workloads int) error {
	p.containers = make([]container, workloads)
	err := each(len(p.nodes), func(i int) (err error) {
		p.subnets[i], err = p.nodes[i].createNetwork(ctx, p.name)
		for j := i; j < workloads && err == nil; j += len(p.nodes) {
			p.containers[j], err = p.nodes[i].start(ctx, fmt.Sprint(p.name, "-", j), p.name, p.subnets[i])
		}
		return err
	})
	if err != nil {
		return err
	}

	if p.subnets[0] != p.subnets[1] {
		return fmt.Errorf("the network %s is split: %v", p.name, p.subnets)
	}
	return p.containers[0].reach(p.containers[1])
}

// down removes the workloads and the network.
func (p *project) down(ctx context.Context) error {
	if err := each(len(p.containers), func(i int) error { return p.containers[i].remove(ctx) }); err != nil {
		return err
	}
	return each(len(p.nodes), func(i int) error { return p.nodes[i].removeNetwork(ctx, p.name) })
}

// checkDistinct returns an error if running projects share a subnet, or their workloads an address.
func checkDistinct(projects []*project) error {
	networks := map[netip.Prefix]string{}
	workloads := map[netip.Addr]string{}
	for _, p := range projects {
		if other := networks[p.subnets[0]]; other != "" {
			return fmt.Errorf("the networks %s and %s share the subnet %v", other, p.name, p.subnets[0])
		}
		networks[p.subnets[0]] = p.name

		for _, c := range p.containers {
			if other := workloads[c.addr]; other != "" {
				return fmt.Errorf("%s and %s share the address %v", other, c.name, c.addr)
			}
			workloads[c.addr] = c.name
		}
	}
	return nil
}
