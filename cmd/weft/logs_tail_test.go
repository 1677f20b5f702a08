package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTailReadsOnlyTheEnd(t *testing.T) {
	// printTail checks the output for a log of some lines, and returns the allocations, which follow the lines read.
	printTail := func(count, tail int) float64 {
		var lines []string
		for i := range count {
			lines = append(lines, fmt.Sprintf("%099d\n", i))
		}
		path := filepath.Join(t.TempDir(), "router.log")
		if err := os.WriteFile(path, []byte(strings.Join(lines, "")), 0o600); err != nil {
			t.Fatal(err)
		}

		want := strings.Join(lines[max(0, count-tail):], "")
		return testing.AllocsPerRun(1, func() {
			var out strings.Builder
			if err := printLogFile(t.Context(), path, logFlags{tail: tail}, &out); err != nil || out.String() != want {
				t.Errorf("the last %d of %d lines: %d bytes, want %d: %v", tail, count, out.Len(), len(want), err)
			}
		})
	}

	// A block has 327 lines and a part of another.
	for _, tail := range []int{0, 1, 327, 328, 329, 1000, 2000} {
		printTail(0, tail)
		printTail(1000, tail)
	}
	if short, long := printTail(1000, 50), printTail(20000, 50); long > 2*short {
		t.Errorf("a long log takes %v allocations, and a short one %v", long, short)
	}
}
