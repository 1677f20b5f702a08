package main

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"text/tabwriter"
	"time"

	"weft/dev/bench/measure"
	"weft/internal/netlab"
)

const (
	// wanRate is the rate of a link, in bit/s. At 600 ms, Linux's default TCP buffers can still fill it.
	wanRate = 20e6
	// wanLimit is the least share of wireguard-go's throughput that weft must reach.
	wanLimit = 0.8
	// slowStartTrips is how many round trips a stream runs before it is measured.
	slowStartTrips = 20
)

const wanLegend = `Cells show the median of the rounds (minimum-maximum). Each link has 20 Mbit/s and loses nothing.
  round trips   the time that a step takes more than without any delay, divided by the RTT
  Mbit/s        one CUBIC stream after slow start
The command fails on a regression.

`

// wanLink returns a link with an RTT, whose queue holds the bandwidth-delay product.
func wanLink(rtt time.Duration) netlab.Impairment {
	return netlab.Impairment{Delay: rtt / 2, Rate: wanRate, Queue: max(rtt, 100*time.Millisecond)}
}

// wan measures joins, container starts and throughput between two distant hosts.
func (b bench) wan(lab *netlab.Lab) error {
	fmt.Print(wanLegend)
	return errors.Join(b.wanSteps(), b.wanThroughput(lab))
}

// wanThroughput compares weft with the bare link and wireguard-go. Each has its own hosts and link, and they need
// little CPU at this rate, so they run side by side.
func (b bench) wanThroughput(lab *netlab.Lab) error {
	var pairs []*pair
	for _, via := range []path{{"bare", routed}, {"wireguard-go", wireguardGo}, {"weft", weft}} {
		p, err := connect(lab, b.bin, via)
		if err != nil {
			return fmt.Errorf("%s: %w", via.name, err)
		}
		pairs = append(pairs, p)
	}

	table := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, "Mbit/s\tbare link\twireguard-go\tweft")
	var regressions []error
	for _, rtt := range b.rtts {
		rates, err := b.ratesAt(lab, pairs, rtt)
		if err != nil {
			return err
		}

		bare, other, ours := rates[0], rates[1], rates[2]
		fmt.Fprintf(table, "%v\t%s\t%s\t%s\n", rtt, bare.Format(1), other.Format(1), ours.Format(1))
		if ratio := ours.Median / other.Median; b.limits && ratio < wanLimit {
			regressions = append(regressions, fmt.Errorf(
				"regression: throughput at %v is %.2f of wireguard-go's (limit: at least %g)", rtt, ratio, wanLimit))
		}
	}
	return errors.Join(append(regressions, table.Flush())...)
}

// ratesAt returns the throughput of each pair at an RTT, in Mbit/s.
func (b bench) ratesAt(lab *netlab.Lab, pairs []*pair, rtt time.Duration) ([]measure.Spread, error) {
	for _, p := range pairs {
		if err := lab.Impair(p.hosts[0], p.hosts[1], wanLink(rtt)); err != nil {
			return nil, err
		}
		p.slowStart = time.Second + slowStartTrips*rtt
	}

	rates := make([]measure.Spread, len(pairs))
	errs := make([]error, len(pairs))
	var all sync.WaitGroup
	for i, p := range pairs {
		all.Go(func() {
			var rounds []float64
			for range b.rounds {
				gbits, err := p.streams(1, b.during, nil)
				if err != nil {
					errs[i] = fmt.Errorf("%s at %v: %w", p.name, rtt, err)
					return
				}
				rounds = append(rounds, gbits*1000)
			}
			rates[i] = measure.SpreadOf(rounds)
		})
	}

	all.Wait()
	return rates, errors.Join(errs...)
}
