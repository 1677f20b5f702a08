package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"weft/dev/bench/harness"
	"weft/internal/netlab"
)

// batch is how many hosts launch or attach concurrently.
const batch = 10

// fleet is a lab whose hosts all run one build.
type fleet struct {
	lab       *netlab.Lab
	binary    string
	hosts     []*harness.Router
	workloads []*netlab.Workload
	addrs     []string // of the workloads
}

func newFleet(binary string, n int) (_ *fleet, err error) {
	// All namespaces share one ARP table.
	const sysctl = "net/ipv4/neigh/default/gc_thresh3"
	if b, err := os.ReadFile("/proc/sys/" + sysctl); err == nil {
		if limit, _ := strconv.Atoi(strings.TrimSpace(string(b))); limit < 2*n*n {
			return nil, fmt.Errorf("%d hosts need a larger ARP table: sysctl -w %s=%d", n, sysctl, 2*n*n)
		}
	}

	f := &fleet{binary: binary, addrs: make([]string, n)}
	if f.lab, err = netlab.New(netlab.Options{Name: "benchhosts"}); err != nil {
		return nil, err
	}

	for i := range n {
		h, err := f.lab.Host(fmt.Sprint("host", i+1), netlab.HostOptions{})
		var w *netlab.Workload
		if err == nil {
			w, err = h.Workload(fmt.Sprint("w", i+1))
		}
		if err != nil {
			return nil, errors.Join(err, f.lab.Close())
		}
		f.hosts = append(f.hosts, &harness.Router{Host: h, Binary: binary})
		f.workloads = append(f.workloads, w)
	}
	return f, nil
}

func (f *fleet) launch(ctx context.Context) error { return harness.LaunchMesh(ctx, f.hosts, batch) }

func (f *fleet) attach(ctx context.Context) error {
	return harness.Each(len(f.hosts), batch, func(i int) (err error) {
		w := f.workloads[i]
		if f.addrs[i], err = f.hosts[i].Weft(ctx, "attach", "netns:"+w.NetNSPath()); err == nil {
			_, err = f.hosts[i].Weft(ctx, "dns-add", "netns:"+w.NetNSPath(), "-h", w.Name()+".weft.local")
		}
		return err
	})
}

func (f *fleet) restart(ctx context.Context) error {
	for _, h := range f.hosts {
		if err := h.Kill(); err != nil {
			return err
		}
	}
	return harness.Each(len(f.hosts), len(f.hosts), func(i int) error { return f.hosts[i].Launch(ctx) })
}

// converge runs the steps, and returns the time until all hosts in a row pass check.
func (f *fleet) converge(limit time.Duration, steps ...func(context.Context) error) (time.Duration, error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()

	for _, step := range steps {
		if err := step(ctx); err != nil {
			return 0, err
		}
		fmt.Fprintf(os.Stderr, "%d hosts: commands returned after %.1f s\n", len(f.hosts), time.Since(began).Seconds())
	}

	// Each attempt begins with the host that failed the last one.
	next := 0
	err := harness.Await(limit-time.Since(began), 250*time.Millisecond, func() error {
		for range f.hosts {
			if err := f.check(ctx, next); err != nil {
				return err
			}
			next = (next + 1) % len(f.hosts)
		}
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("not converged: %w", err)
	}

	fmt.Fprintf(os.Stderr, "%d hosts: converged after %.1f s\n", len(f.hosts), time.Since(began).Seconds())
	return time.Since(began), nil
}

// check returns an error unless a host sees the whole mesh.
func (f *fleet) check(ctx context.Context, i int) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()

	n, name := len(f.hosts), f.hosts[i].Name()
	r, err := f.hosts[i].CheckPeers(ctx, n-1)
	if err != nil {
		return err
	}

	names := 0
	for _, e := range r.DNS.Entries {
		if !e.Hidden && strings.HasPrefix(e.Name, "w") {
			names++
		}
	}
	if names < n {
		return fmt.Errorf("%s knows %d of %d names", name, names, n)
	}

	if _, _, err := f.workloads[i].RunContext(ctx, "ping", "-c", "1", "-W", "3", f.addrs[(i+1)%n]); err != nil {
		return fmt.Errorf("%s does not reach its neighbour: %w", name, err)
	}
	return nil
}
