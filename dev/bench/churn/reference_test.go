package main

import (
	"slices"
	"testing"
	"time"
)

func TestTimesAreJudgedByTheReference(t *testing.T) {
	measured := func(start, restart int, reference float64) (h half) {
		h.starts.add(time.Duration(start)*time.Millisecond, reference)
		h.restarts.add(time.Duration(restart)*time.Millisecond, reference)
		return h
	}

	for _, c := range []struct {
		name   string
		second half
		want   []string
	}{
		{"slower machine", measured(90, 1200, 15), nil},
		{"slower start", measured(90, 800, 10), []string{"median start / reference"}},
		{"slower restart on a faster machine", measured(30, 800, 5), []string{"median restart / reference"}},
	} {
		if grown := printHalves(measured(60, 800, 10), c.second); !slices.Equal(grown, c.want) {
			t.Errorf("%s: %q grew, want %q", c.name, grown, c.want)
		}
	}
}
