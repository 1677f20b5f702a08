package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"text/tabwriter"

	"go.etcd.io/bbolt"

	"weft/dev/bench/harness"
	"weft/dev/bench/measure"
)

// costs holds the highest value that any host has had, by the name of the gauge.
type costs map[string]float64

// gauges are the costs that must not grow.
var gauges = []struct {
	name string
	read func(*node, context.Context) (float64, error)
}{
	{"allowed IPs", (*node).allowedIPs},
	{"routes", (*node).routes},
	{"nftables elements", (*node).elements},
	{"state file (KiB)", (*node).stateKiB},
	{"oplogs (KiB)", (*node).oplogKiB},
	{memory, func(n *node, _ context.Context) (float64, error) { return measure.Anonymous.MiB(n.PID) }},
}

const memory = "memory (MiB)"

func (c costs) String() string {
	var cells []string
	for _, g := range gauges {
		cells = append(cells, fmt.Sprintf("%s %.0f", g.name, c[g.name]))
	}
	return strings.Join(cells, ", ")
}

// sample raises peaks to the current costs.
func (f *fleet) sample(ctx context.Context, peaks costs) error {
	for i, n := range f.nodes {
		for _, g := range gauges {
			if g.name == memory && i == restarted {
				continue
			}
			v, err := g.read(n, ctx)
			if err != nil {
				return fmt.Errorf("%s: read %s: %w", n.Name(), g.name, err)
			}
			peaks[g.name] = max(peaks[g.name], v)
		}
	}
	return nil
}

func (n *node) allowedIPs(ctx context.Context) (count float64, err error) {
	r, err := n.Report(ctx)
	for _, p := range r.Router.Peers {
		count += float64(len(p.AllowedIPs))
	}
	return count, err
}

func (n *node) routes(ctx context.Context) (float64, error) {
	out, _, err := n.RunContext(ctx, "ip", "-oneline", "route", "show", "table", "all")
	return float64(strings.Count(out, "\n")), err
}

// elements counts the elements of all sets and maps, and the rules.
func (n *node) elements(ctx context.Context) (count float64, err error) {
	out, _, err := n.RunContext(ctx, "nft", "--json", "list", "ruleset")
	if err != nil {
		return 0, err
	}

	var ruleset struct {
		Nftables []map[string]struct{ Elem []json.RawMessage }
	}
	err = json.Unmarshal([]byte(out), &ruleset)
	for _, object := range ruleset.Nftables {
		count += float64(len(object["set"].Elem) + len(object["map"].Elem))
		if _, ok := object["rule"]; ok {
			count++
		}
	}
	return count, err
}

// stateKiB sums the keys and values in the state file. The router is paused, so that the copy is consistent.
func (n *node) stateKiB(context.Context) (float64, error) {
	dir, err := os.MkdirTemp("", "benchchurn")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)

	if err := syscall.Kill(n.PID, syscall.SIGSTOP); err != nil {
		return 0, err
	}
	path := filepath.Join(dir, "state.db")
	b, err := n.ReadFile("/var/lib/weft/state.db")
	if err := errors.Join(err, syscall.Kill(n.PID, syscall.SIGCONT), os.WriteFile(path, b, 0o600)); err != nil {
		return 0, err
	}

	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true})
	if err != nil {
		return 0, err
	}
	size := 0
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(k, v []byte) error { size += len(k) + len(v); return nil })
		})
	})
	return float64(size) / 1024, errors.Join(err, db.Close())
}

func (n *node) oplogKiB(ctx context.Context) (size float64, err error) {
	var metrics string
	if err := n.call(ctx, harness.Socket, "GET", "/metrics", nil, &metrics); err != nil {
		return 0, err
	}
	_, value, _ := strings.Cut(metrics, "\nweft_mesh_log_bytes ")
	_, err = fmt.Sscan(value, &size)
	return size / 1024, err
}

// half is the result of half of the run.
type half struct {
	peaks            costs
	starts, restarts timings
}

func (h *half) addStarts(projects []*project, reference float64) {
	for _, p := range projects {
		for _, c := range p.containers {
			h.starts.add(c.took, reference)
		}
	}
}

// printHalves prints the results, and returns the names of those that have grown by more than a tenth. Times
// count only relative to the reference.
func printHalves(first, second half) (grown []string) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	defer table.Flush()
	fmt.Fprintln(table, "\tfirst half\tsecond half\tratio")

	row := func(name string, a, b float64) {
		fmt.Fprintf(table, "%s\t%.1f\t%.1f\t%.2f\n", name, a, b, b/a)
	}
	limitedRow := func(name string, a, b float64) {
		row(name, a, b)
		if b > 1.1*a {
			grown = append(grown, name)
		}
	}

	for _, g := range gauges {
		limitedRow("peak "+g.name, first.peaks[g.name], second.peaks[g.name])
	}

	median := func(values []float64) float64 { return measure.SpreadOf(values).Median }
	timeRows := func(name string, a, b timings) {
		row(name+" (ms)", median(a.absolute), median(b.absolute))
		limitedRow(name+" / reference", median(a.relative), median(b.relative))
	}
	timeRows("median start", first.starts, second.starts)
	timeRows("median restart", first.restarts, second.restarts)
	return grown
}
