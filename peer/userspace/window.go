package userspace

// windowWords is the size of the anti-replay window, in units of 64 packets.
const windowWords = 128

// replayWindow is the anti-replay window (RFC 6479).
type replayWindow struct {
	highest uint64 // the highest counter accepted
	bitmap  [windowWords]uint64
}

// accept records a packet counter. It returns false for a replay, and for a counter that is older than the window.
func (w *replayWindow) accept(counter uint64) bool {
	word := counter / 64
	// The bitmap is a ring of words. As the window advances, the words that it reuses are cleared.
	if counter > w.highest {
		for i := range min(word-w.highest/64, windowWords) {
			w.bitmap[(word-i)%windowWords] = 0
		}
		w.highest = counter
	}

	// The window no longer records whether a counter this old was seen.
	if w.highest/64-word >= windowWords-1 {
		return false
	}

	bit := uint64(1) << (counter % 64)
	if w.bitmap[word%windowWords]&bit != 0 {
		return false
	}
	w.bitmap[word%windowWords] |= bit
	return true
}
