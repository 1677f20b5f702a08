package main

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
)

// profile deletes weft's base chains one after the other, and prints the instructions that each deletion saves.
func profile(s *site, baseline, before results) error {
	// The routers are killed because they may own the tables.
	if err := s.signalRouters(syscall.SIGKILL); err != nil {
		return err
	}
	listing, err := s.sh(0, "sleep 1; nft list chains")
	if err != nil {
		return err
	}

	table := newTable()
	fmt.Fprint(table, "\nInstructions per request, connection")
	for _, p := range places {
		fmt.Fprintf(table, "\t%s", p.name)
	}
	row := func(name string, with, without results) {
		fmt.Fprintf(table, "\n%s", name)
		for i := range places {
			fmt.Fprintf(table, "\t%.0f, %.0f",
				with.median(i, 0)-without.median(i, 0), with.median(i, 1)-without.median(i, 1))
		}
	}

	for _, chain := range baseChains(listing) {
		if err := s.onBoth(fmt.Sprintf("nft 'flush chain %s; delete chain %[1]s'", chain)); err != nil {
			return err
		}
		after, err := s.measure(workloads[:2], 1)
		if err != nil {
			return err
		}
		row(chain, before, after)
		before = after
	}

	row("the rest, beyond the baseline", before, baseline)
	fmt.Fprintln(table)
	return table.Flush()
}

// baseChains returns weft's base chains in the output of `nft list chains`, each as "FAMILY TABLE CHAIN". The last is
// the one without which conntrack sees the mesh's traffic, so its saving may be negative.
func baseChains(listing string) (chains []string) {
	const notrack = "inet weft prerouting"
	var table, chain string
	for line := range strings.Lines(listing) {
		switch words := strings.Fields(line); {
		case len(words) < 3:
		case words[0] == "table":
			table = words[1] + " " + words[2]
		case words[0] == "chain":
			chain = table + " " + words[1]
		case slices.Contains(words, "hook") && strings.Contains(table, " weft") && chain != notrack:
			chains = append(chains, chain)
		}
	}
	return append(chains, notrack)
}
