package main

import (
	"context"
	"time"

	"weft/dev/bench/measure"
)

// timeReference returns the time in milliseconds of a task that does not depend on the mesh: the start of a process
// that prints weft's help. A machine's speed can change by more between the halves than the growth that counts as a
// failure, so each time is divided by the reference of its round.
func (n *node) timeReference(ctx context.Context) (float64, error) {
	times := make([]float64, 5)
	for i := range times {
		began := time.Now()
		if _, err := n.Weft(ctx, "--help"); err != nil {
			return 0, err
		}
		times[i] = milliseconds(time.Since(began))
	}
	return measure.SpreadOf(times).Median, nil
}

// timings are the times of one kind of operation.
type timings struct {
	absolute []float64 // in milliseconds
	relative []float64 // in multiples of the reference
}

func (t *timings) add(took time.Duration, reference float64) {
	t.absolute = append(t.absolute, milliseconds(took))
	t.relative = append(t.relative, milliseconds(took)/reference)
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }
