package peer

import (
	"math"
	"net/netip"
	"time"
)

const (
	// smallestMTU is what every IPv4 path carries (RFC 791).
	smallestMTU = 576
	// WireGuard pads packets to multiples of mtuStep bytes, but never beyond its device's MTU.
	mtuStep = 16
	// mtuTries is how often the MTU in use must go unanswered, while small packets are answered, before
	// it is lowered.
	mtuTries = 6
	// mtuQuickTries is the same for every other size. Traffic is stalled meanwhile, and the next search
	// corrects a result that is too low.
	mtuQuickTries = 2
)

// SearchMTU finds the path MTU, up to largest, starting from guess, the MTU in use. carries sends one probe, like
// [Carries]. Neither occasional packet loss nor congestion lowers the result below a correct guess. If carries keeps
// failing, SearchMTU returns its error.
func SearchMTU(guess, largest int, carries func(size int) (bool, error)) (int, error) {
	low, high := min(smallestMTU, largest), largest // low is carried; nothing above high is
	try := min(max(guess, low), high)
	for tries := mtuTries; low < high; tries = mtuQuickTries {
		yes, err := sure(try, tries, carries)
		if err != nil {
			return 0, err
		}
		if yes {
			low = try
		} else {
			high = max((try-1)/mtuStep*mtuStep, low)
		}
		middle := (low + high) / 2
		if tries == mtuTries && yes {
			middle = low // usually the guess was right
		}
		try = min((middle/mtuStep+1)*mtuStep, high)
	}
	return low, nil
}

// ConfirmTooBig reports whether probes confirm an ICMP error that says that the MTU in use is too
// large. ICMP is not authenticated, so the error alone changes nothing.
func ConfirmTooBig(inUse int, carries func(size int) (bool, error)) (bool, error) {
	yes, err := sure(inUse, mtuQuickTries, carries)
	return !yes && err == nil, err
}

// sure probes a size until it passes or has been lost so many times.
func sure(size, tries int, carries func(size int) (bool, error)) (bool, error) {
	for lost, failed := 0, 0; ; {
		yes, err := carries(size)
		switch {
		case err != nil:
			failed++
		case yes:
			return true, nil
		default:
			lost++
		}
		if lost == tries || failed == mtuTries {
			return false, err
		}
	}
}

const (
	// mtuSoon is how long after the MTU was lowered a larger one is tried. The interval doubles up to
	// mtuLate.
	mtuSoon = 5 * time.Second
	mtuLate = 10 * time.Minute
	// mtuBusy is the shortest interval between two probes of a path: every second sample, despite jitter.
	mtuBusy = 1500 * time.Millisecond
	// A path is probed after it has carried mtuPackets full-size packets. TCP retransmits that many within
	// two seconds, and the probes of both ends together are fewer, so they do not keep each other going.
	mtuPackets = 4
	// mtuIdle is the number of bytes between two samples below which traffic does not count: it is gossip
	// and keepalives, with no large packet among them.
	mtuIdle = 1280
)

// PathMTU is the MTU of the path to one peer, and the schedule for probing it. An idle path is probed only
// after ProbeIfNew. PathMTU reads no clock and does no I/O. The zero value knows nothing.
type PathMTU struct {
	narrow int // bytes; 0: whatever the device takes, as far as is known

	sampled bool  // tx is valid
	tx      int64 // the device's counter at the last sample
	sent    int64 // bytes that count since the last probe

	busy     bool // between Due and Measured, which the next four are about
	largest  int
	upTo     int
	endpoint netip.AddrPort
	at       time.Time

	next time.Time // when a larger MTU may be tried; zero: immediately
	wait time.Duration
}

// MTU is the path MTU in bytes, if the device takes packets of largest bytes.
func (p *PathMTU) MTU(largest int) int {
	if p.narrow == 0 {
		return largest
	}
	return min(p.narrow, largest)
}

// Due takes a sample, about once a second, of a peer that has a session. It reports whether to probe
// now, and with what arguments for [SearchMTU]. If so, it is not due again until Measured is called.
func (p *PathMTU) Due(now time.Time, st Status, largest int) (guess, upTo int, due bool) {
	if n := st.TxBytes - p.tx; p.sampled && n >= mtuIdle {
		p.sent += n
	}
	p.sampled, p.tx = true, st.TxBytes
	guess, upTo = p.MTU(largest), largest
	if p.busy || now.Sub(p.at) < mtuBusy || p.sent < int64(mtuPackets*max(guess, mtuIdle)) {
		return 0, 0, false
	}
	if largest == p.largest && st.Endpoint == p.endpoint && now.Before(p.next) {
		upTo = guess // only check the MTU in use
	}
	p.busy, p.largest, p.upTo, p.endpoint, p.at, p.sent = true, largest, upTo, st.Endpoint, now, 0
	return guess, upTo, true
}

// ProbeIfNew makes a probe due, whatever the traffic, unless the last one went to the same endpoint.
func (p *PathMTU) ProbeIfNew(endpoint netip.AddrPort) {
	if endpoint != p.endpoint {
		p.sent = math.MaxInt32
	}
}

// Measured records the result of SearchMTU, and reports whether that changes MTU.
func (p *PathMTU) Measured(now time.Time, mtu int, err error) (changed bool) {
	p.busy = false
	if err != nil {
		return false
	}
	changed = p.Set(now, mtu, p.largest)
	if !changed && p.upTo == p.largest {
		p.wait = min(max(2*p.wait, mtuSoon), mtuLate)
		p.next = now.Add(p.wait)
	}
	return changed
}

// Set records a path MTU that was found outside the schedule, where the device takes packets of largest
// bytes. It reports whether that changes MTU.
func (p *PathMTU) Set(now time.Time, mtu, largest int) (changed bool) {
	// An equal result keeps narrow: largest also follows the kernel's PMTU cache, whose entries expire.
	if min(mtu, largest) == p.MTU(largest) {
		return false
	}
	p.narrow = mtu
	if mtu >= largest {
		p.narrow = 0
	}
	p.wait, p.next = mtuSoon, now.Add(mtuSoon)
	return true
}

// Lost notes that the peer has no session now: its next one may take another path.
func (p *PathMTU) Lost() { p.next, p.sampled = time.Time{}, false }
