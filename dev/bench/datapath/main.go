// Command benchdata compares container data paths. Between hosts these are weft, plain wireguard-go and other overlay
// networks. Within a host they are weft, a Docker bridge network and routed veth pairs. A third case shows what
// weft's flow cache costs the traffic that misses it. See `make bench-data`. The case "wan" measures two
// distant hosts: see `make bench-wan`.
//
// Each path has namespace hosts of its own. All are set up once and then measured in interleaved rounds, so that
// background load affects them equally. Each result is the median of the rounds, with the minimum and maximum. Ratios
// are computed within each round.
//
// CPU time is measured while a fixed batch is repeatedly sent between the containers and awaited, which is
// reproducible on a busy machine. Device time is that of the encrypting processes on both hosts. The total adds the
// sender and the receiver, including the kernel's work for them.
//
// The command reports which targets weft meets, and fails only on a regression (see [goal]).
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"weft/internal/netlab"
)

// bench holds the options of a run.
type bench struct {
	bin        string
	only       string
	rounds     int
	during     time.Duration
	containers int
	rtts       []time.Duration
	limits     bool
}

func main() {
	var b bench
	flag.StringVar(&b.bin, "bin", "bin", "directory of the programs under test")
	flag.StringVar(&b.only, "only", "", "comma-separated paths to measure (default all)")
	flag.IntVar(&b.rounds, "rounds", 5, "number of rounds; on one host, five times as many, a fifth as long")
	flag.DurationVar(&b.during, "during", time.Second, "duration of each measurement")
	flag.IntVar(&b.containers, "containers", 500, "number of containers on a crowded host")
	cases := flag.String("cases", "cross-host,same-host,miss", "comma-separated cases to run")
	b.rtts = []time.Duration{40 * time.Millisecond, 150 * time.Millisecond, 600 * time.Millisecond}
	flag.Func("rtts", "comma-separated round-trip times of the case wan (default 40ms,150ms,600ms)", b.setRTTs)
	flag.BoolVar(&b.limits, "limits", true, "compare the results with the goals, and fail on a regression")
	flag.Parse()

	if !b.limits {
		crossHostGoals, sameHostGoals, missGoals = nil, nil, nil
	}

	if err := b.run(strings.Split(*cases, ",")); err != nil {
		fmt.Fprintln(os.Stderr, "benchdata:", err)
		os.Exit(1)
	}
}

func (b *bench) setRTTs(list string) error {
	b.rtts = nil
	for text := range strings.SplitSeq(list, ",") {
		rtt, err := time.ParseDuration(text)
		if err != nil || rtt <= 0 {
			return fmt.Errorf("%q is not a positive duration, such as 150ms", text)
		}
		b.rtts = append(b.rtts, rtt)
	}
	return nil
}

func (b bench) run(cases []string) (err error) {
	if b.rounds < 1 {
		return errors.New("-rounds must be at least 1")
	}
	if err := checkPaths(b.only); err != nil {
		return err
	}

	// Remove what an interrupted run has left.
	if err := netlab.Sweep(); err != nil {
		return err
	}
	if b.bin, err = filepath.Abs(b.bin); err != nil {
		return err
	}

	known := map[string]func(*netlab.Lab) error{
		"cross-host": b.crossHost,
		"same-host":  b.sameHost,
		"miss":       b.misses,
		"wan":        b.wan,
	}
	// The case "wan" prints its own legend.
	if !slices.Equal(cases, []string{"wan"}) {
		fmt.Print(legend)
	}

	var errs []error
	for _, name := range cases {
		if known[name] == nil {
			return fmt.Errorf("unknown case %q: use cross-host, same-host, miss or wan", name)
		}
		lab, err := netlab.New(netlab.Options{Name: "benchdata"})
		if err != nil {
			return err
		}
		errs = append(errs, known[name](lab), lab.Close())
	}
	return errors.Join(errs...)
}

// checkPaths rejects unknown names in the value of -only, which would otherwise skip their goals silently.
func checkPaths(only string) error {
	if only == "" {
		return nil
	}

	var known []string
	for _, via := range crossHost {
		known = append(known, via.name)
	}
	for _, via := range sameHost {
		known = append(known, via.name)
	}
	slices.Sort(known)

	for name := range strings.SplitSeq(only, ",") {
		if !slices.Contains(known, name) {
			return fmt.Errorf("unknown path %q in -only: use %s", name, strings.Join(slices.Compact(known), ", "))
		}
	}
	return nil
}

func (b bench) wants(path string) bool {
	return b.only == "" || slices.Contains(strings.Split(b.only, ","), path)
}

// crossHostFigures are in the order of measurement.
var crossHostFigures = []figure{smallAll, bulkAll, smallRate, pingIdle, stream1, stream4, pingLoad, memory}

func (b bench) crossHost(lab *netlab.Lab) error {
	var pairs []*pair
	for _, via := range crossHost {
		if !b.wants(via.name) {
			continue
		}
		p, err := connect(lab, b.bin, via)
		if err != nil {
			return fmt.Errorf("%s: %w", via.name, err)
		}
		pairs = append(pairs, p)
	}

	const title = "two hosts"
	results, err := compare(pairs, crossHostFigures, b.rounds, b.during)
	if err != nil {
		return err
	}
	return errors.Join(
		results.print(os.Stdout, title, []figure{smallCPU, smallAll, bulkCPU, bulkAll, memory}),
		results.print(os.Stdout, title, []figure{smallRate, stream1, stream4, pingIdle, pingLoad}),
		results.judge(os.Stdout, title, crossHostGoals))
}

func (b bench) sameHost(lab *netlab.Lab) error {
	paths := slices.DeleteFunc(slices.Clone(sameHost), func(via localPath) bool { return !b.wants(via.name) })
	var pairs []*pair
	for _, via := range paths {
		p, err := connectLocally(lab, b.bin, via)
		if err != nil {
			return fmt.Errorf("%s: %w", via.name, err)
		}
		pairs = append(pairs, p)
	}

	const measured = 2
	errs := []error{b.compareLocally(pairs, measured, true), b.compareLocally(pairs, measured, false)}
	if b.containers > measured {
		for i, p := range pairs {
			if err := p.addNamespaces(measured, b.containers, paths[i].attach); err != nil {
				return fmt.Errorf("%s: %w", p.name, err)
			}
		}
		errs = append(errs, b.compareLocally(pairs, b.containers, true), b.compareLocally(pairs, b.containers, false))
	}
	return errors.Join(errs...)
}

// shorter divides the rounds on one host. No device has to warm up there, and short rounds cancel more noise.
const shorter = 5

// compareLocally measures with or without br_netfilter. Without it, Docker's bridge bypasses the firewall.
func (b bench) compareLocally(pairs []*pair, containers int, netfilter bool) error {
	for _, p := range pairs {
		if err := p.setBridgeNetfilter(netfilter); err != nil {
			return err
		}
	}

	title := fmt.Sprintf("%d containers, no br_netfilter", containers)
	if netfilter {
		title = fmt.Sprintf("%d containers, br_netfilter", containers)
	}

	fs := []figure{smallAll, smallRate, stream1}
	results, err := compare(pairs, fs, b.rounds*shorter, b.during/shorter)
	if err != nil {
		return err
	}
	return errors.Join(results.print(os.Stdout, title, fs), results.judge(os.Stdout, title, sameHostGoals[netfilter]))
}

// compare measures the pairs in turn, after a round of warm-up.
func compare(pairs []*pair, fs []figure, rounds int, during time.Duration) (comparison, error) {
	results := make(comparison, len(pairs))
	defer fmt.Fprintln(os.Stderr)

	for round := range rounds + 1 {
		fmt.Fprintf(os.Stderr, "\rround %d of %d", round, rounds)
		for i := range pairs {
			i = (i + round) % len(pairs)
			length := during
			// The memory goal depends on how long these two have been under load.
			if name := pairs[i].name; round == 0 && name != "weft" && name != "wireguard-go" {
				length = min(during, 100*time.Millisecond)
			}

			r, err := pairs[i].measure(fs, length)
			if err != nil {
				return nil, err
			}
			if round > 0 {
				results[i] = row{pairs[i].name, append(results[i].rounds, r)}
			}
		}
	}
	return results, nil
}
