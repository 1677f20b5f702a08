// Package demo runs `weft demo`: three hosts in network namespaces, whose workloads fetch pages from each other while a
// packet capture checks the encryption. It needs root, and controls the hosts only through the commands of the current
// executable.
package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"weft/internal/netlab"
	"weft/internal/textinput"
)

// layout lists the demo's hosts and the workloads on each.
var layout = []struct {
	name      string
	workloads []string
}{
	{"host1", []string{"web", "cache"}},
	{"host2", []string{"api", "db"}},
	{"host3", []string{"shop", "mail"}},
}

const (
	domain = "weft.local"
	port   = "80"
	// pageMarker is part of every page that a workload serves. Finding it in a packet capture would prove that
	// traffic was sent unencrypted.
	pageMarker = "weft-demo-page-that-must-not-be-seen-on-the-wire"
)

// Run builds the mesh, checks it and reports each step to out. It then removes the mesh, unless keep is set and all
// steps have succeeded. A failed write to out interrupts it.
func Run(ctx context.Context, out io.Writer, keep bool) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate the weft executable: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d := &demo{out: &interruptingWriter{out, cancel}, executable: self, keep: keep, startedAt: time.Now()}
	return d.run(ctx)
}

// End removes a mesh that Run has kept, given the ID that it printed.
func End(id string) error { return netlab.End(id) }

// DescribeKept lists the IDs that End accepts.
func DescribeKept() string {
	ids, err := netlab.Kept()
	if err != nil || len(ids) == 0 {
		return "no demo is running"
	}
	return "running demos: " + strings.Join(ids, ", ")
}

// demo is one run of the demo. Its hosts run the current executable.
type demo struct {
	out        io.Writer
	executable string
	keep       bool
	startedAt  time.Time

	lab       *netlab.Lab
	hosts     []*netlab.Host
	workloads []*workload
	captures  []*netlab.Capture
}

type workload struct {
	*netlab.Workload
	host *netlab.Host
	name string
	addr string
}

// printStep prints a line of progress, with the time since the demo started.
func (d *demo) printStep(format string, args ...any) {
	fmt.Fprintf(d.out, "[%4.1fs] %s\n", time.Since(d.startedAt).Seconds(), fmt.Sprintf(format, args...))
}

// run performs the steps of the demo in a new lab, which it removes afterwards unless the demo is to be kept.
func (d *demo) run(ctx context.Context) (err error) {
	// Remove what a crashed demo has left.
	if err := netlab.Sweep(); err != nil {
		return err
	}
	if d.lab, err = netlab.New(netlab.Options{Name: "weft demo"}); err != nil {
		return err
	}

	kept := false
	defer func() {
		if kept {
			return
		}

		// The logs explain a failure, but not an interrupt.
		if err != nil && ctx.Err() == nil {
			d.printLogs()
		}
		err = errors.Join(err, d.lab.Close())
		d.printStep("taken down: all namespaces, interfaces and processes were removed")
	}()

	steps := []func(context.Context) error{
		d.createHosts,
		d.launchRouters,
		d.startWorkloads,
		d.awaitNames,
		d.fetchAll,
		d.awaitTunnels,
		d.drawMesh,
		d.checkCaptures,
	}
	for _, step := range steps {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := step(ctx); err != nil {
			return err
		}
	}

	if !d.keep || ctx.Err() != nil {
		return ctx.Err()
	}
	id, err := d.lab.Keep()
	if err != nil {
		return err
	}
	kept = true

	d.printStep("the demo is still running. Enter %s with:\n    %s\n"+
		"  Then try `%s status` or `%s status dns`. Remove the demo with:\n    %s demo --end %s",
		d.hosts[0].Name(), d.hosts[0].Enter(), d.executable, d.executable, d.executable, id)
	// After an interrupt, the user has not seen how to remove the demo.
	if ctx.Err() != nil {
		return errors.Join(ctx.Err(), netlab.End(id))
	}
	return nil
}

// createHosts creates the hosts, and starts a packet capture on each before any router runs.
func (d *demo) createHosts(context.Context) error {
	var names []string
	for _, h := range layout {
		host, err := d.lab.Host(h.name, netlab.HostOptions{})
		if err != nil {
			return err
		}
		d.hosts, names = append(d.hosts, host), append(names, host.Name()+" "+host.Addr().String())

		c, err := host.Capture(netlab.CaptureOptions{Markers: [][]byte{[]byte(pageMarker)}})
		if err != nil {
			return err
		}
		d.captures = append(d.captures, c)
	}

	d.printStep("three hosts on one network: %s", strings.Join(names, ", "))
	return nil
}

// launchRouters creates the mesh on the first host, and joins the others with its token.
func (d *demo) launchRouters(ctx context.Context) error {
	var token string
	for i, host := range d.hosts {
		args := []string{d.executable, "launch"}
		if i > 0 {
			// Use a file, because every user can read a process's arguments.
			if err := host.WriteFile("/run/token", []byte(token), 0o600); err != nil {
				return err
			}
			args = append(args, "--token-file", "/run/token", d.hosts[0].Addr().String())
		}
		if _, _, err := host.RunContext(ctx, args...); err != nil {
			return fmt.Errorf("launch on %s: %w", host.Name(), err)
		}

		if i == 0 {
			out, _, err := host.RunContext(ctx, d.executable, "token")
			if err != nil {
				return fmt.Errorf("read the token on %s: %w", host.Name(), err)
			}
			token = out
			d.printStep("%s: `weft launch` created the mesh, and `weft token` printed its join token", host.Name())
			continue
		}
		d.printStep("%s: `weft launch --token-file … %s` joined", host.Name(), d.hosts[0].Addr())
	}
	return nil
}

// startWorkloads starts each web server in a network namespace of its own, attaches it to the mesh, and gives it a DNS
// name.
func (d *demo) startWorkloads(ctx context.Context) error {
	for i, spec := range layout {
		host := d.hosts[i]
		for _, name := range spec.workloads {
			server, err := host.Workload(name)
			if err != nil {
				return err
			}
			resolvConf := "nameserver 169.254.53.1\nsearch " + domain + "\noptions timeout:2\n"
			if err := server.SetResolvConf(resolvConf); err != nil {
				return err
			}
			if _, err := server.Start("respond-"+name, d.executable, "demo-respond", host.Name(), name); err != nil {
				return err
			}

			// `weft attach` prints the address. A bare namespace has no name, so dns-add supplies one.
			container := "netns:" + server.NetNSPath()
			out, _, err := host.RunContext(ctx, d.executable, "attach", container)
			if err != nil {
				return fmt.Errorf("attach %s: %w", name, err)
			}
			addr := strings.TrimSpace(out)

			fqdn := name + "." + domain
			if _, _, err := host.RunContext(ctx, d.executable, "dns-add", addr, container, "-h", fqdn); err != nil {
				return fmt.Errorf("add the DNS name of %s: %w", name, err)
			}

			d.workloads = append(d.workloads, &workload{Workload: server, host: host, name: name, addr: addr})
			d.printStep("%s: web server %-5s has the address %s and the name %s", host.Name(), name, addr, fqdn)
		}
	}
	return nil
}

// fetchAll has every workload fetch a page, by DNS name, from every workload on the other hosts.
func (d *demo) fetchAll(ctx context.Context) error {
	pages := 0
	for _, w := range d.workloads {
		args := []string{d.executable, "demo-fetch"}
		for _, other := range d.workloads {
			if other.host != w.host {
				args = append(args, "http://"+net.JoinHostPort(other.name+"."+domain, port)+"/")
			}
		}
		out, _, err := w.RunContext(ctx, args...)
		if err != nil {
			return fmt.Errorf("%s on %s: %w", w.name, w.host.Name(), err)
		}

		// demo-fetch prints one line for each page. Only those of the first workload are shown.
		pages += len(textinput.Lines(out))
		if w == d.workloads[0] {
			for _, l := range textinput.Lines(out) {
				d.printStep("%s on %s fetched %s", w.name, w.host.Name(), l)
			}
		}
	}

	// Each workload fetches from all but the two on its own host.
	if want := len(d.workloads) * (len(d.workloads) - 2); pages != want {
		return fmt.Errorf("fetched %d pages, expected %d", pages, want)
	}
	d.printStep("the other five did the same: %d pages across hosts, all fetched by DNS name", pages)
	return nil
}

// drawMesh prints a diagram of the mesh and the IPAM status.
func (d *demo) drawMesh(ctx context.Context) error {
	out, _, err := d.hosts[0].RunContext(ctx, d.executable, "status", "ipam")
	if err != nil {
		return err
	}

	// Each host is a box in a column of this width. row renders one line across all boxes.
	const width = 26
	row := func(cell func(i int) string) string {
		var b strings.Builder
		for i := range d.hosts {
			fmt.Fprintf(&b, "  | %-*s |", width-6, cell(i))
		}
		return b.String()
	}
	edge := strings.Repeat("  +"+strings.Repeat("-", width-4)+"+", len(d.hosts))

	var art strings.Builder
	fmt.Fprintln(&art, edge)
	fmt.Fprintln(&art, row(func(i int) string { return d.hosts[i].Name() }))
	fmt.Fprintln(&art, row(func(i int) string { return d.hosts[i].Addr().String() }))
	// Each host has two workloads, and d.workloads lists them in the order of the hosts.
	for k := range 2 {
		fmt.Fprintln(&art, row(func(i int) string {
			w := d.workloads[2*i+k]
			return fmt.Sprintf("  %-6s%s", w.name, w.addr)
		}))
	}
	fmt.Fprintln(&art, edge)

	// A line from the middle of each box joins the bar that stands for the tunnels.
	const middle = width / 2
	fmt.Fprintln(&art, strings.Repeat(" ", middle)+strings.Repeat("|"+strings.Repeat(" ", width-1), len(d.hosts)-1)+"|")
	fmt.Fprintln(&art, strings.Repeat(" ", middle)+strings.Repeat("+"+strings.Repeat("=", width-1), len(d.hosts)-1)+"+")
	fmt.Fprintln(&art, strings.Repeat(" ", middle+width-14)+"WireGuard tunnels (full mesh)")

	d.printStep("the mesh:\n\n%s\n  address ranges per host (`weft status ipam` on %s):\n    %s\n",
		art.String(), d.hosts[0].Name(), strings.Join(textinput.Lines(out), "\n    "))
	return nil
}

func (d *demo) printLogs() {
	logs := d.lab.Logs()
	for _, name := range slices.Sorted(maps.Keys(logs)) {
		fmt.Fprintf(d.out, "---- %s\n%s\n", name, logs[name])
	}
	for _, h := range d.hosts {
		b, err := h.ReadFile(filepath.Join("/run/weft", "router.log"))
		if err == nil {
			fmt.Fprintf(d.out, "---- %s router.log\n%s\n", h.Name(), b)
		}
	}
}
