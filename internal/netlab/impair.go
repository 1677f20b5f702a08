package netlab

import (
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"time"
)

// Impairment describes the loss and latency between two hosts.
type Impairment struct {
	Loss   float64       // share of frames lost, 0 to 1
	Delay  time.Duration // added to every frame
	Jitter time.Duration // varies each delay by up to this much in either direction, which reorders frames
	MTU    int           // larger packets are dropped silently, in bytes; 0: no limit
	Seed   uint64        // the same seed and frame order give the same losses and delays
}

func (i Impairment) check() error {
	if i.Loss < 0 || i.Loss > 1 || i.Delay < 0 || i.Jitter < 0 || i.MTU < 0 {
		return fmt.Errorf("impairment %+v: want a loss from 0 to 1 and nothing negative", i)
	}
	return nil
}

// dice draws the losses and delays for one direction.
type dice struct {
	i   Impairment
	rnd *rand.Rand
}

// newDice returns the dice for frames between two named hosts. The same seed and names give the same sequence in
// every run.
func newDice(i Impairment, from, to string) *dice {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s>%s", from, to)
	return &dice{i: i, rnd: rand.New(rand.NewPCG(i.Seed, h.Sum64()))}
}

// next draws the outcome for the next frame. It always consumes the same amount of randomness, so that changing one
// parameter does not affect the others.
func (d *dice) next() (lost bool, delay time.Duration) {
	fate, shift := d.rnd.Float64(), 2*d.rnd.Float64()-1
	return fate < d.i.Loss, max(0, d.i.Delay+time.Duration(shift*float64(d.i.Jitter)))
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
	for _, w := range []way{{a.cable, b.cable}, {b.cable, a.cable}} {
		if i == (Impairment{}) {
			delete(c.impair, w)
		} else {
			c.impair[w] = newDice(i, w.from.host.name, w.to.host.name)
		}
	}
	return errors.Join(c.applyImpairmentsLocked(a.cable), c.applyImpairmentsLocked(b.cable))
}

// applyImpairmentsLocked adds or removes the forwarder that applies c.impair to the frames that a cable delivers to
// its host.
func (c *cabling) applyImpairmentsLocked(to *cable) error {
	byMAC := make(map[[6]byte]*dice)
	for w, d := range c.impair {
		if w.to == to {
			byMAC[[6]byte(w.from.mac())] = d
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
	to.forwarder.setDice(byMAC)
	return nil
}

// calm removes all impairments.
func (c *cabling) calm() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.impair)
	var errs []error
	for _, cb := range c.cables {
		errs = append(errs, c.applyImpairmentsLocked(cb))
	}
	return errors.Join(errs...)
}
