package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"weft/internal/netlab"
)

// batch is how many hosts launch or attach concurrently.
const batch = 10

// fleet is a lab whose hosts all run one build.
type fleet struct {
	lab       *netlab.Lab
	binary    string
	hosts     []*netlab.Host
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
		f.hosts, f.workloads = append(f.hosts, h), append(f.workloads, w)
	}
	return f, nil
}

func (f *fleet) weft(ctx context.Context, i int, args ...string) (string, error) {
	out, stderr, err := f.hosts[i].RunContext(ctx, append([]string{f.binary}, args...)...)
	if err != nil {
		return "", fmt.Errorf("%s: weft %s: %w: %s", f.hosts[i].Name(), args[0], err, strings.TrimSpace(stderr))
	}
	return strings.TrimSpace(out), nil
}

// each calls do for the hosts from first on, limit at a time.
func (f *fleet) each(first, limit int, do func(i int) error) error {
	var g errgroup.Group
	g.SetLimit(limit)
	for i := first; i < len(f.hosts); i++ {
		g.Go(func() error { return do(i) })
	}
	return g.Wait()
}

func (f *fleet) launch(ctx context.Context) error {
	if _, err := f.weft(ctx, 0, "launch"); err != nil {
		return err
	}
	token, err := f.weft(ctx, 0, "token")
	if err != nil {
		return err
	}
	return f.each(1, batch, func(i int) error {
		if err := f.hosts[i].WriteFile("/run/token", []byte(token), 0o600); err != nil {
			return err
		}
		_, err := f.weft(ctx, i, "launch", "--token-file", "/run/token")
		return err
	})
}

func (f *fleet) attach(ctx context.Context) error {
	return f.each(0, batch, func(i int) (err error) {
		w := f.workloads[i]
		if f.addrs[i], err = f.weft(ctx, i, "attach", "netns:"+w.NetNSPath()); err == nil {
			_, err = f.weft(ctx, i, "dns-add", "netns:"+w.NetNSPath(), "-h", w.Name()+".weft.local")
		}
		return err
	})
}

func (f *fleet) restart(ctx context.Context) error {
	for _, h := range f.hosts {
		pid, err := routerPID(h)
		if err == nil {
			err = syscall.Kill(pid, syscall.SIGKILL)
		}
		if err != nil {
			return err
		}
	}
	return f.each(0, len(f.hosts), func(i int) error {
		_, err := f.weft(ctx, i, "launch")
		return err
	})
}

func routerPID(h *netlab.Host) (int, error) {
	b, err := h.ReadFile("/run/weft/weft.lock")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(b)))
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
	for i, passed := 0, 0; passed < len(f.hosts); {
		err := f.check(ctx, i)
		if err == nil {
			i, passed = (i+1)%len(f.hosts), passed+1
			continue
		}
		passed = 0
		select {
		case <-ctx.Done():
			return 0, fmt.Errorf("not converged after %v: %w", limit, err)
		case <-time.After(250 * time.Millisecond):
		}
	}
	fmt.Fprintf(os.Stderr, "%d hosts: converged after %.1f s\n", len(f.hosts), time.Since(began).Seconds())
	return time.Since(began), nil
}

// check returns an error unless a host sees the whole mesh.
func (f *fleet) check(ctx context.Context, i int) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	out, err := f.weft(ctx, i, "report")
	if err != nil {
		return err
	}
	var r struct {
		Router struct {
			Peers       []struct{ State string }
			Connections []struct{ State, Path string }
		}
		DNS struct {
			Entries []struct {
				Name   string
				Hidden bool
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &r); err != nil {
		return err
	}
	alive, direct, names := 0, 0, 0
	for _, p := range r.Router.Peers {
		if p.State == "alive" {
			alive++
		}
	}
	for _, c := range r.Router.Connections {
		if c.State == "established" && c.Path == "direct" {
			direct++
		}
	}
	for _, e := range r.DNS.Entries {
		if !e.Hidden && strings.HasPrefix(e.Name, "w") {
			names++
		}
	}
	n, name := len(f.hosts), f.hosts[i].Name()
	if alive < n || direct < n-1 || names < n {
		return fmt.Errorf("%s sees %d hosts alive, %d direct tunnels and %d names", name, alive, direct, names)
	}
	if _, _, err := f.workloads[i].RunContext(ctx, "ping", "-c", "1", "-W", "3", f.addrs[(i+1)%n]); err != nil {
		return fmt.Errorf("%s does not reach its neighbour: %w", name, err)
	}
	return nil
}
