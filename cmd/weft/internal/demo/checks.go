package demo

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"weft/api/report"
	"weft/internal/netlab"
	"weft/internal/wait"
)

// The checks behind the demo's output.

// convergenceTimeout is how long a change may take to reach every host. It only catches a hang, because a busy
// machine is many times slower than an idle one.
const convergenceTimeout = 2 * time.Minute

// awaitConvergence polls until missing returns "", or convergenceTimeout has passed. missing describes what has not
// happened yet.
func (d *demo) awaitConvergence(ctx context.Context, missing func(context.Context) string) error {
	pollCtx, cancel := context.WithTimeout(ctx, convergenceTimeout)
	defer cancel()

	lastMissing := ""
	for range wait.Poll(pollCtx, 100*time.Millisecond) {
		nowMissing := missing(pollCtx)
		if nowMissing == "" {
			return nil
		}
		// The result of a poll that timed out is ignored, unless it is the only one.
		if pollCtx.Err() == nil || lastMissing == "" {
			lastMissing = nowMissing
		}
	}
	return cmp.Or(ctx.Err(), fmt.Errorf("timed out after %v: %s", convergenceTimeout, lastMissing))
}

// awaitNames waits until every name has replicated to every host.
func (d *demo) awaitNames(ctx context.Context) error {
	return d.awaitConvergence(ctx, func(ctx context.Context) string {
		for _, host := range d.hosts {
			for _, w := range d.workloads {
				out, _, err := host.RunContext(ctx, d.executable, "dns-lookup", w.name)
				if err != nil || strings.TrimSpace(out) != w.addr {
					return fmt.Sprintf("%s does not resolve %s to %s", host.Name(), w.name, w.addr)
				}
			}
		}
		return ""
	})
}

// awaitTunnels waits until all pairs of hosts have a tunnel.
func (d *demo) awaitTunnels(ctx context.Context) error {
	return d.awaitConvergence(ctx, func(ctx context.Context) string {
		for _, host := range d.hosts {
			var r report.Report
			out, _, err := host.RunContext(ctx, d.executable, "report")
			if err == nil {
				err = json.Unmarshal([]byte(out), &r)
			}
			if err != nil {
				return fmt.Sprintf("weft report failed on %s: %v", host.Name(), err)
			}

			// This host must report an established connection to each of the others.
			for _, other := range d.hosts {
				if other != host && !slices.ContainsFunc(r.Router.Connections, func(c report.Connection) bool {
					return c.Nickname == other.Name() && c.State == report.StateEstablished
				}) {
					return fmt.Sprintf("%s has no tunnel to %s", host.Name(), other.Name())
				}
			}
		}
		return ""
	})
}

// checkCaptures summarizes the captured traffic, and fails if any of it was unencrypted.
func (d *demo) checkCaptures(context.Context) error {
	total := map[netlab.Class]int{}
	var unclassified []string
	var bytes int64
	for i, capture := range d.captures {
		name := d.hosts[i].Name()
		summary := capture.Stop()
		if summary.Err != nil {
			return fmt.Errorf("capture on %s: %w", name, summary.Err)
		}

		// A frame that the capture has missed could have been an unencrypted one.
		if summary.Lost > 0 {
			return fmt.Errorf("capture on %s: %d frames were dropped, so the result is inconclusive",
				name, summary.Lost)
		}

		// Every page contains the marker, so it shows on the wire if a page has bypassed the tunnel.
		found, err := capture.Contains([]byte(pageMarker))
		if err != nil {
			return err
		}
		if found {
			return fmt.Errorf("an unencrypted page was captured on %s", name)
		}

		for class, n := range summary.Frames {
			total[class] += n
		}
		unclassified = append(unclassified, summary.Other...)
		bytes += summary.Bytes
	}
	if len(unclassified) > 0 {
		return fmt.Errorf("unexpected frames on the wire: %s", strings.Join(unclassified, "; "))
	}

	var parts []string
	for _, class := range slices.Sorted(maps.Keys(total)) {
		if total[class] > 0 {
			parts = append(parts, fmt.Sprintf("%d %v", total[class], class))
		}
	}
	d.printStep(
		"captured %d bytes (frames: %s); no other traffic, and no unencrypted page",
		bytes,
		strings.Join(parts, ", "),
	)
	return nil
}

// interruptingWriter interrupts the demo when a write fails.
type interruptingWriter struct {
	io.Writer
	interrupt context.CancelFunc
}

func (w *interruptingWriter) Write(b []byte) (int, error) {
	n, err := w.Writer.Write(b)
	if err != nil {
		w.interrupt()
	}
	return n, err
}
