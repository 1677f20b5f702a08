// Command benchhosts measures meshes of real routers, each in its own namespaces on one LAN; see
// `make bench-hosts`.
//
// Hosts launch ten at a time with the first host's token, then each attaches and names one network
// namespace. A mesh has converged when every host has an address, knows all names, reaches its
// neighbour's namespace, and reports every other host as alive over a direct, established tunnel. Idle
// cost is averaged over all hosts. Finally all routers are killed and launched again at once.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"weft/internal/netlab"
)

// options are the command's flags.
type options struct {
	binary       string
	sizes        []int
	limit        time.Duration // for one convergence
	settle, idle time.Duration
	restart      bool
}

func main() {
	var opts options
	flag.StringVar(&opts.binary, "weft", "bin/weft", "the build under test")
	sizes := flag.String("hosts", "30,60,100", "mesh sizes, comma-separated")
	flag.DurationVar(&opts.limit, "limit", 8*time.Minute, "time after which a mesh counts as not converging")
	flag.DurationVar(&opts.settle, "settle", 45*time.Second, "pause before the idle measurement")
	flag.DurationVar(&opts.idle, "idle", 2*time.Minute,
		"length of the idle measurement, by default one WireGuard rekey interval; 0 skips it")
	flag.BoolVar(&opts.restart, "restart", true, "restart all routers at once")
	flag.Parse()

	for text := range strings.SplitSeq(*sizes, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 2 {
			fmt.Fprintf(os.Stderr, "benchhosts: %q is not a mesh size of 2 or more\n", text)
			os.Exit(2)
		}
		opts.sizes = append(opts.sizes, n)
	}

	if err := run(opts); err != nil {
		fmt.Fprintln(os.Stderr, "benchhosts:", err)
		os.Exit(1)
	}
}

func run(opts options) error {
	// Remove what an interrupted run has left.
	if err := netlab.Sweep(); err != nil {
		return err
	}

	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "hosts\tconverged (s)\tCPU until then (s)\tidle CPU (% of a core)\t"+
		"idle traffic (kbit/s)\trouter heap (MiB)\twith device (MiB)\tafter restart (s)")
	var errs []error
	for _, n := range opts.sizes {
		r, err := measureFleet(opts, n)
		errs = append(errs, err)
		fmt.Fprintf(table, "%d\t%s\n", n, row(r.values()))
	}
	return errors.Join(append(errs, table.Flush())...)
}

// result is one mesh's measurements. Zero means not measured.
type result struct {
	converged, cpu, restarted time.Duration
	idle                      usage
}

func (r result) values() []float64 {
	return []float64{
		r.converged.Seconds(), r.cpu.Seconds(),
		r.idle.cpu, r.idle.kbits, r.idle.routerMiB, r.idle.totalMiB,
		r.restarted.Seconds(),
	}
}

func row(values []float64) string {
	cells := make([]string, len(values))
	for i, v := range values {
		cells[i] = "-"
		if v > 0 {
			cells[i] = strconv.FormatFloat(v, 'g', 3, 64)
		}
	}
	return strings.Join(cells, "\t")
}

// measureFleet runs one mesh. After an error the result has what was measured until then.
func measureFleet(opts options, n int) (res result, err error) {
	binary, err := filepath.Abs(opts.binary)
	if err != nil {
		return res, err
	}
	f, err := newFleet(binary, n)
	if err != nil {
		return res, err
	}
	defer func() {
		if err = errors.Join(err, f.lab.Close()); err != nil {
			err = fmt.Errorf("%d hosts: %w", n, err)
		}
	}()

	if res.converged, err = f.converge(opts.limit, f.launch, f.attach); err != nil {
		return res, err
	}
	total, err := f.sample()
	if err != nil {
		return res, err
	}
	res.cpu = total.cpu

	if opts.idle > 0 {
		time.Sleep(opts.settle)
		if res.idle, err = f.measureIdle(opts.idle); err != nil {
			return res, err
		}
	}

	if opts.restart {
		res.restarted, err = f.converge(opts.limit, f.restart)
	}
	return res, err
}
