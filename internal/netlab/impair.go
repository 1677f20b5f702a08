package netlab

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"time"

	"golang.org/x/sys/unix"
)

// Impairment describes the link between two hosts, in each direction. ARP and neighbor discovery never cross a WAN, so
// they can be lost but are not delayed.
type Impairment struct {
	Loss   float64       // share of frames lost, 0 to 1
	Delay  time.Duration // added to every frame
	Jitter time.Duration // varies each delay by up to this much in either direction, which reorders frames
	MTU    int           // larger packets are dropped silently, in bytes; 0: no limit
	Rate   float64       // bit/s, including Ethernet headers; 0: unlimited
	Queue  time.Duration // the tail-drop queue holds the bytes that Rate sends in this time; 0: 100 ms
	Seed   uint64        // the same seed and frame order give the same losses and delays
}

func (i Impairment) check() error {
	switch {
	case i.Loss < 0 || i.Loss > 1:
		return fmt.Errorf("impairment %+v: the loss must be from 0 to 1", i)
	case min(i.Delay, i.Jitter, i.Queue) < 0:
		return fmt.Errorf("impairment %+v: a duration is negative", i)
	case i.MTU < 0 || i.Rate < 0:
		return fmt.Errorf("impairment %+v: the MTU or the rate is negative", i)
	}
	return nil
}

// impairer draws the losses and delays for one direction.
type impairer struct {
	i    Impairment
	rnd  *rand.Rand
	idle time.Time // when the queue will be empty
}

// newImpairer returns the impairer for frames between two named hosts. The same seed and names give the same
// sequence in every run.
func newImpairer(i Impairment, from, to string) *impairer {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s>%s", from, to)
	return &impairer{i: i, rnd: rand.New(rand.NewPCG(i.Seed, h.Sum64()))}
}

// next draws the outcome for the next frame. It always consumes the same amount of randomness, so that changing one
// parameter does not affect the others.
func (imp *impairer) next() (lost bool, delay time.Duration) {
	fate, shift := imp.rnd.Float64(), 2*imp.rnd.Float64()-1
	return fate < imp.i.Loss, max(0, imp.i.Delay+time.Duration(shift*float64(imp.i.Jitter)))
}

// enqueue returns how long a frame of size bytes takes to pass the rate limit, and false if the queue has no room.
func (imp *impairer) enqueue(now time.Time, size int) (time.Duration, bool) {
	if imp.i.Rate == 0 {
		return 0, true
	}

	wait := max(0, imp.idle.Sub(now)) + time.Duration(float64(8*size)/imp.i.Rate*float64(time.Second))
	if wait > cmp.Or(imp.i.Queue, 100*time.Millisecond) {
		return 0, false
	}
	imp.idle = now.Add(wait)
	return wait, true
}

// fate decides whether an Ethernet frame is lost, and otherwise how long it is delayed.
func (imp *impairer) fate(now time.Time, frame []byte) (lost bool, delay time.Duration) {
	lost, delay = imp.next()
	tooBig := imp.i.MTU > 0 && len(frame)-frameHeader > imp.i.MTU
	if lost || tooBig {
		return true, 0
	}
	if resolvesNeighbor(frame) {
		return false, 0
	}

	wait, queued := imp.enqueue(now, len(frame))
	return !queued, wait + delay
}

// frameHeader is the size of an Ethernet header.
const frameHeader = 14

// resolvesNeighbor reports whether an Ethernet frame is ARP, or a neighbor solicitation or advertisement (RFC 4861).
func resolvesNeighbor(frame []byte) bool {
	const nextHeader, icmpType = 6, 40 // offsets in an IPv6 packet
	const solicitation, advertisement = 135, 136

	packet := frame[frameHeader:]
	switch binary.BigEndian.Uint16(frame[12:]) {
	case unix.ETH_P_ARP:
		return true
	case unix.ETH_P_IPV6:
		icmp := len(packet) > icmpType && packet[nextHeader] == unix.IPPROTO_ICMPV6
		return icmp && (packet[icmpType] == solicitation || packet[icmpType] == advertisement)
	}
	return false
}

// Impair sets the impairment between a and b in both directions, replacing any earlier one and restarting the
// seeded random sequence. The zero Impairment removes it. Frames in flight during a change may be lost.
func (l *Lab) Impair(a, b *Host, i Impairment) error {
	if err := i.check(); err != nil {
		return err
	}
	if a == b {
		return fmt.Errorf("impair %s to itself: want two hosts", a.name)
	}

	c := l.cabling
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, dir := range []direction{{a.cable, b.cable}, {b.cable, a.cable}} {
		if i == (Impairment{}) {
			delete(c.impair, dir)
		} else {
			c.impair[dir] = newImpairer(i, dir.from.host.name, dir.to.host.name)
		}
	}
	return errors.Join(c.applyImpairmentsLocked(a.cable), c.applyImpairmentsLocked(b.cable))
}

// applyImpairmentsLocked adds or removes the forwarder that applies c.impair to the frames that a cable delivers to
// its host.
func (c *cabling) applyImpairmentsLocked(to *cable) error {
	byMAC := make(map[[6]byte]*impairer)
	for dir, imp := range c.impair {
		if dir.to == to {
			byMAC[[6]byte(dir.from.mac())] = imp
		}
	}

	switch {
	case len(byMAC) == 0 && to.forwarder == nil:
		return nil
	case len(byMAC) == 0:
		return c.spliceOutLocked(to)
	case to.forwarder == nil:
		return c.spliceInLocked(to, byMAC)
	}
	to.forwarder.setImpairers(byMAC)
	return nil
}

// clearImpairments removes all impairments.
func (c *cabling) clearImpairments() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.impair)
	var errs []error
	for _, cb := range c.cables {
		errs = append(errs, c.applyImpairmentsLocked(cb))
	}
	return errors.Join(errs...)
}
