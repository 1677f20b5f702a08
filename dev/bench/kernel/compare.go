package main

import (
	"errors"
	"fmt"
	"os"
	"text/tabwriter"

	"weft/dev/bench/measure"
	"weft/internal/netlab"
)

const (
	// maxRatio limits the cost of weft between hosts, relative to the baseline. It only catches regressions:
	// docs/performance.md has the results, and what they consist of.
	maxRatio = 1.25
	// maxSpread limits the difference between the highest and the lowest round, relative to the median.
	maxSpread = 0.05
)

// maxFastConnection limits the ratio for a short connection, by place, on kernels that use the fast path.
var maxFastConnection = map[string]float64{betweenHosts: 1.10, onOneHost: 1.35}

// results holds a site's instruction counts by place, workload and round.
type results [][][]float64

// compare runs in the guest. The lab ends with it.
func compare(opts options) error {
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return err
	}
	fmt.Printf("\nLinux %s", release)

	sites, err := buildSites(opts.builds)
	if err != nil {
		return err
	}
	if err := preferSoftIRQs(); err != nil {
		return err
	}

	all := make([]results, len(sites))
	for i, s := range sites {
		if all[i], err = s.measure(workloads, opts.rounds); err != nil {
			return err
		}
	}

	if err := printResults(sites, all); err != nil {
		return err
	}
	if opts.profile {
		if err := profile(sites[1], all[0], all[1]); err != nil {
			return err
		}
	}

	if !opts.limits {
		return nil
	}
	return checkLimits(all[0], all[1], sites[1].fastPath)
}

// buildSites returns the baseline, a site for each build, one with --fast-path unless that is the first build's
// default, and one with IPsec.
func buildSites(builds []string) ([]*site, error) {
	lab, err := netlab.New(netlab.Options{Name: "benchkernel"})
	if err != nil {
		return nil, err
	}

	var sites []*site
	add := func(name string, connect func(*site) error) error {
		s, err := newSite(lab, name)
		if err != nil {
			return err
		}
		sites = append(sites, s)
		return connect(s)
	}
	addWeft := func(name, build, flags string) error {
		return add(name, func(s *site) error { return s.connectByWeft(build, flags) })
	}

	if err := add("baseline", (*site).connectByHand); err != nil {
		return nil, err
	}
	for i, build := range builds {
		if err := addWeft(buildName(i), build, ""); err != nil {
			return nil, err
		}
	}
	if !sites[1].fastPath {
		if err := addWeft("fast-path", builds[0], "--fast-path"); err != nil {
			return nil, err
		}
	}
	if err := add("ipsec", (*site).connectByIPsec); err != nil {
		return nil, err
	}
	return sites, nil
}

func (s *site) measure(workloads []workload, rounds int) (results, error) {
	all := make(results, len(places))
	for i, p := range places {
		all[i] = make([][]float64, len(workloads))
		client, server := p.ends(s)
		for range rounds {
			counts, err := count(client, server, workloads)
			if err != nil {
				return nil, fmt.Errorf("%s, %s: %w", s.name, p.name, err)
			}
			for j, n := range counts {
				all[i][j] = append(all[i][j], n)
			}
		}
	}
	return all, nil
}

func (r results) median(place, workload int) float64 {
	return measure.SpreadOf(r[place][workload]).Median
}

// spread returns the difference between the highest and the lowest round, relative to the median.
func (r results) spread(place, workload int) float64 {
	s := measure.SpreadOf(r[place][workload])
	return (s.Max - s.Min) / s.Median
}

func newTable() *tabwriter.Writer { return tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0) }

func printResults(sites []*site, all []results) error {
	fmt.Println("\nThousands of emulated instructions: median (spread of the rounds), and ratio to the baseline")
	table := newTable()
	for _, s := range sites {
		fmt.Fprintf(table, "\t\t%s", s.name)
	}

	for i, p := range places {
		for j, w := range workloads {
			fmt.Fprintf(table, "\n%s\tper %s", p.name, w.name)
			for k, r := range all {
				fmt.Fprintf(table, "\t%.1f (%.1f %%)\t", r.median(i, j)/1000, 100*r.spread(i, j))
				if k > 0 {
					fmt.Fprintf(table, "%.3f", r.median(i, j)/all[0].median(i, j))
				}
			}
		}
	}

	fmt.Fprintln(table)
	return table.Flush()
}

// limitOf returns the highest acceptable ratio to the baseline, if there is one.
func limitOf(p place, w workload, fastPath bool) (limit float64, ok bool) {
	if fastPath && w.name == "connection" {
		limit, ok = maxFastConnection[p.name]
		return limit, ok
	}
	return maxRatio, p.name == betweenHosts
}

func checkLimits(baseline, weft results, fastPath bool) error {
	var errs []error
	for i, p := range places {
		for j, w := range workloads {
			ratio := weft.median(i, j) / baseline.median(i, j)
			if limit, ok := limitOf(p, w, fastPath); ok && ratio > limit {
				errs = append(errs, fmt.Errorf("%s, per %s: ratio %.3f exceeds %v", p.name, w.name, ratio, limit))
			}
			if spread := max(baseline.spread(i, j), weft.spread(i, j)); spread > maxSpread {
				errs = append(errs, fmt.Errorf("%s, per %s: the rounds differ by %.1f %%", p.name, w.name, 100*spread))
			}
		}
	}
	return errors.Join(errs...)
}
