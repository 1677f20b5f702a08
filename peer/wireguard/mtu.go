package wireguard

import (
	"math"
	"net/netip"
	"time"
)

const (
	// smallestMTU is the packet size that every IPv4 host must accept (RFC 791).
	smallestMTU = 576
	// WireGuard pads packets to multiples of mtuStep bytes, but never beyond its device's MTU.
	mtuStep = 16
	// mtuTries is how many probes of the current MTU must be lost, while small packets are answered, before the MTU is
	// lowered.
	mtuTries = 6
	// mtuQuickTries is the same for every other size. Traffic is stalled meanwhile, and the next search
	// corrects a result that is too low.
	mtuQuickTries = 2
)

// SearchMTU finds the path MTU, up to largest, starting from guess, the MTU in use. probe sends one probe, like
// [ProbePacketSize]. Neither occasional packet loss nor congestion lowers the result below a correct guess. If probe
// keeps failing, SearchMTU returns its error.
func SearchMTU(guess, largest int, probe func(size int) (bool, error)) (int, error) {
	// This is a binary search over multiples of mtuStep. The path MTU lies between low and high. Only the first size,
	// the guess, gets the full number of tries.
	low, high := min(smallestMTU, largest), largest
	size := min(max(guess, low), high)
	for tries := mtuTries; low < high; tries = mtuQuickTries {
		passed, err := probeWithRetries(size, tries, probe)
		if err != nil {
			return 0, err
		}
		if passed {
			low = size
		} else {
			high = max((size-1)/mtuStep*mtuStep, low)
		}

		middle := (low + high) / 2
		if tries == mtuTries && passed {
			// Usually the guess was right, so the next larger size is tried first.
			middle = low
		}

		// Round up to the next step, so that each probe is larger than low and the search advances.
		size = min((middle/mtuStep+1)*mtuStep, high)
	}
	return low, nil
}

// ConfirmTooBig reports whether probes confirm an ICMP error that says that the MTU in use is too
// large. ICMP is not authenticated, so the error alone changes nothing.
func ConfirmTooBig(inUse int, probe func(size int) (bool, error)) (bool, error) {
	passed, err := probeWithRetries(inUse, mtuQuickTries, probe)
	return !passed && err == nil, err
}

// probeWithRetries reports whether a probe of the given size passes. It gives up after tries losses or mtuTries errors.
func probeWithRetries(size, tries int, probe func(size int) (bool, error)) (bool, error) {
	// A loss is evidence that the size is too large, but an error, such as congestion, shows nothing.
	for lost, errorCount := 0, 0; ; {
		passed, err := probe(size)
		switch {
		case err != nil:
			errorCount++
		case passed:
			return true, nil
		default:
			lost++
		}
		if lost == tries || errorCount == mtuTries {
			return false, err
		}
	}
}

const (
	// mtuRaiseMin is the delay between lowering the MTU and probing for a larger one. The delay doubles up to
	// mtuRaiseMax.
	mtuRaiseMin = 5 * time.Second
	mtuRaiseMax = 10 * time.Minute
	// mtuProbeInterval is the minimum interval between probes of a path: every second sample, despite jitter.
	mtuProbeInterval = 1500 * time.Millisecond
	// A path is probed after it has carried mtuProbePackets full-size packets. TCP retransmits that many within
	// two seconds, and the probes of both ends together are fewer, so they do not trigger each other.
	mtuProbePackets = 4
	// mtuIdleBytes is the number of bytes between two samples below which traffic does not count: it is gossip
	// and keepalives, with no large packet among them.
	mtuIdleBytes = 1280
)

// PathMTU is the MTU of the path to one peer, and the schedule for probing it. An idle path is probed only
// after ProbeIfNew. PathMTU reads no clock and does no I/O. The zero value is ready to use.
type PathMTU struct {
	loweredMTU int // the path MTU in bytes; 0 unless it is known to be below the device's

	hasSample      bool  // lastTxBytes is valid
	lastTxBytes    int64 // the device's counter at the last sample
	sentSinceProbe int64 // bytes sent since the last probe, excluding idle samples

	probing bool // set between Due and Measured
	// These fields describe the probe in progress or, between probes, the last one.
	deviceMTU      int
	searchLimit    int
	probedEndpoint netip.AddrPort
	probeStart     time.Time

	nextRaise    time.Time // when a larger MTU may be tried; zero means immediately
	raiseBackoff time.Duration
}

// MTU returns the path MTU in bytes. largest is the MTU of the device.
func (p *PathMTU) MTU(largest int) int {
	if p.loweredMTU == 0 {
		return largest
	}
	return min(p.loweredMTU, largest)
}

// Due takes a sample, about once a second, of a peer that has a session. It reports whether to probe
// now, and with what arguments for [SearchMTU]. If so, it is not due again until Measured is called.
func (p *PathMTU) Due(now time.Time, status PeerStatus, largest int) (guess, upTo int, due bool) {
	// Each probe must be earned by traffic. Samples with only gossip and keepalives do not count.
	if newBytes := status.TxBytes - p.lastTxBytes; p.hasSample && newBytes >= mtuIdleBytes {
		p.sentSinceProbe += newBytes
	}
	p.hasSample, p.lastTxBytes = true, status.TxBytes

	guess, upTo = p.MTU(largest), largest
	tooSoon := now.Sub(p.probeStart) < mtuProbeInterval
	enoughTraffic := p.sentSinceProbe >= int64(mtuProbePackets*max(guess, mtuIdleBytes))
	if p.probing || tooSoon || !enoughTraffic {
		return 0, 0, false
	}

	samePath := largest == p.deviceMTU && status.Endpoint == p.probedEndpoint
	if samePath && now.Before(p.nextRaise) {
		// The path is unchanged, and a larger MTU is not due to be tried yet. Check only the MTU in use.
		upTo = guess
	}

	p.probing = true
	p.probeStart = now
	p.probedEndpoint = status.Endpoint
	p.deviceMTU, p.searchLimit = largest, upTo
	p.sentSinceProbe = 0
	return guess, upTo, true
}

// ProbeIfNew makes a probe due, whatever the traffic, unless the last one went to the same endpoint.
func (p *PathMTU) ProbeIfNew(endpoint netip.AddrPort) {
	if endpoint != p.probedEndpoint {
		// Pretend that enough traffic has passed for Due.
		p.sentSinceProbe = math.MaxInt32
	}
}

// Measured records the result of SearchMTU, and reports whether that changes MTU.
func (p *PathMTU) Measured(now time.Time, mtu int, err error) (changed bool) {
	p.probing = false
	if err != nil {
		return false
	}

	changed = p.Set(now, mtu, p.deviceMTU)
	// A search up to the device's MTU has found nothing new, so wait longer before the next one.
	if !changed && p.searchLimit == p.deviceMTU {
		p.raiseBackoff = min(max(2*p.raiseBackoff, mtuRaiseMin), mtuRaiseMax)
		p.nextRaise = now.Add(p.raiseBackoff)
	}
	return changed
}

// Set records a path MTU that was found outside the schedule, and reports whether that changes MTU. largest is the MTU
// of the device.
func (p *PathMTU) Set(now time.Time, mtu, largest int) (changed bool) {
	// An equal result leaves loweredMTU as it is. largest also follows the kernel's PMTU cache, so it may rise again
	// when an entry there expires, although the path has not changed.
	if min(mtu, largest) == p.MTU(largest) {
		return false
	}

	p.loweredMTU = mtu
	if mtu >= largest {
		p.loweredMTU = 0
	}
	p.raiseBackoff, p.nextRaise = mtuRaiseMin, now.Add(mtuRaiseMin)
	return true
}

// Lost records that the peer has no session. Its next session may use a different path.
func (p *PathMTU) Lost() { p.nextRaise, p.hasSample = time.Time{}, false }
