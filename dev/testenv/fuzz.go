package testenv

import (
	"iter"
	"slices"
	"testing"
)

// WireFuzzer is a fuzz target for a binary format. Besides the fuzzer's random inputs, it tries every input that is
// one small edit away from a seed. A short run without coverage guidance rarely finds those, although they are the ones
// that get past a parser's first checks.
type WireFuzzer struct {
	f     *testing.F
	seeds map[string]bool
}

// FuzzWire returns a WireFuzzer without seeds.
func FuzzWire(f *testing.F) WireFuzzer { return WireFuzzer{f, map[string]bool{}} }

// Add adds a seed. There should be a valid one for each kind of message.
func (w WireFuzzer) Add(seed []byte) {
	w.seeds[string(seed)] = true
	w.f.Add(seed)
}

// Fuzz is like [testing.F.Fuzz]. A seed also fails if check fails for one of its neighbours.
func (w WireFuzzer) Fuzz(check func(t *testing.T, input []byte)) {
	w.f.Fuzz(func(t *testing.T, input []byte) {
		check(t, slices.Clone(input))
		if !w.seeds[string(input)] {
			return
		}

		var last []byte
		defer func() {
			if last != nil {
				t.Logf("the input was %x", last)
			}
		}()
		for last = range neighbours(input) {
			check(t, slices.Clone(last))
			if t.Failed() {
				return
			}
		}
		last = nil
	})
}

// neighbours yields b with a byte appended, with each of its ends cut off, and with each byte changed.
func neighbours(b []byte) iter.Seq[[]byte] {
	const maxCount = 4 // larger bytes are not taken for the length of a list

	return func(yield func([]byte) bool) {
		if !yield(append(slices.Clone(b), 0)) {
			return
		}
		for i, old := range b {
			near := [][]byte{b[:i]}
			for _, value := range []byte{0, old - 1, old + 1, 0xff} {
				near = append(near, slices.Concat(b[:i], []byte{value}, b[i+1:]))
			}

			// If the byte counts the items of the last list, one of these has an item less, and is well-formed.
			if old > 0 && old <= maxCount {
				fewer := slices.Concat(b[:i], []byte{old - 1}, b[i+1:])
				for end := i + 1; end < len(b); end++ {
					near = append(near, fewer[:end])
				}
			}

			for _, input := range near {
				if !yield(input) {
					return
				}
			}
		}
	}
}
