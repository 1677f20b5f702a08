package userspace

// windowWords is the size of the anti-replay window, in units of 64 packets.
const windowWords = 128

// window is the anti-replay window (RFC 6479).
type window struct {
	last uint64 // the highest
	came [windowWords]uint64
}

// take records a packet counter. It returns false for a replay, and for a counter that is older than the window.
func (w *window) take(n uint64) bool {
	word := n / 64
	if n > w.last {
		for i := range min(word-w.last/64, windowWords) {
			w.came[(word-i)%windowWords] = 0
		}
		w.last = n
	}
	if w.last/64-word >= windowWords-1 {
		return false // too old to know
	}
	bit := uint64(1) << (n % 64)
	if w.came[word%windowWords]&bit != 0 {
		return false
	}
	w.came[word%windowWords] |= bit
	return true
}
