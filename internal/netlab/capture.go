package netlab

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"
)

// CaptureOptions configures what a capture searches for and stores.
type CaptureOptions struct {
	Markers [][]byte // byte strings to look for in every frame; see Contains
	File    string   // pcap file to write every frame to. "": none
}

// Capture is a packet capture on a host's switch port. It sees outgoing frames before impairments and cuts, and
// incoming frames after them.
type Capture struct {
	socket  *packetSocket
	markers [][]byte
	done    chan struct{} // closed when the last frame is counted
	stop    sync.Once

	mu    sync.Mutex // guards the fields below
	sum   Summary
	other map[string]bool
	found []bool // by marker
	pcap  *pcapWriter
}

// Summary counts the frames of a capture.
type Summary struct {
	Frames map[Class]int // by class, both directions; without classes that had none
	Bytes  int64
	Other  []string // what frames of class Other were: a line for each kind, at most 100
	Lost   uint64   // frames that came too fast to be read. Unless it is 0, nothing is proven absent
	Err    error    // of writing the pcap file, once stopped
}

const maxOther = 100

// Capture starts a packet capture, which runs until Stop or Lab.Close.
func (h *Host) Capture(opts CaptureOptions) (*Capture, error) {
	capture := &Capture{done: make(chan struct{}), other: make(map[string]bool), found: make([]bool, len(opts.Markers))}
	capture.sum.Frames = make(map[Class]int)
	for _, m := range opts.Markers {
		if len(m) == 0 {
			return nil, errors.New("capture: a marker is empty, so every frame would hold it")
		}
		capture.markers = append(capture.markers, bytes.Clone(m))
	}

	links := h.lab.cabling
	link, err := links.links.LinkByName(h.cable.port)
	if err != nil {
		return nil, fmt.Errorf("capture cable of %s: %w", h.name, err)
	}

	if opts.File != "" {
		if capture.pcap, err = createPcap(opts.File); err != nil {
			return nil, fmt.Errorf("capture cable of %s: %w", h.name, err)
		}
	}

	err = links.space.do(func() (err error) {
		capture.socket, err = openPacketSocket(link.Attrs().Index, bothDirections)
		return err
	})
	if err == nil {
		err = h.lab.own(func() error { h.lab.captures = append(h.lab.captures, capture); return nil })
	}
	if err != nil {
		if capture.socket != nil {
			capture.socket.close()
		}
		if capture.pcap != nil {
			capture.pcap.close()
		}
		return nil, fmt.Errorf("capture cable of %s: %w", h.name, err)
	}

	go func() {
		defer close(capture.done)
		capture.socket.each(capture.count)
	}()
	return capture, nil
}

// count takes in a frame.
func (c *Capture) count(frame []byte) {
	class, line := classify(frame)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.sum.Frames[class]++
	c.sum.Bytes += int64(len(frame))
	if class == Other && !c.other[line] && len(c.other) < maxOther {
		c.other[line] = true
		c.sum.Other = append(c.sum.Other, line)
	}

	for i, m := range c.markers {
		if !c.found[i] && bytes.Contains(frame, m) {
			c.found[i] = true
		}
	}
	if c.pcap != nil {
		c.pcap.write(frame, time.Now())
	}
}

// Summary counts what was read so far.
func (c *Capture) Summary() Summary {
	lost := c.socket.losses()

	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.sum
	s.Lost = lost
	s.Frames = make(map[Class]int)
	maps.Copy(s.Frames, c.sum.Frames)
	s.Other = append([]string(nil), s.Other...)
	return s
}

// Contains reports whether any frame so far contained marker, which must be one of CaptureOptions.Markers. A
// marker split across frames is missed, so send it many times. If frames were dropped and the marker was not
// found, Contains returns an error.
func (c *Capture) Contains(marker []byte) (bool, error) {
	lost := c.socket.losses()

	c.mu.Lock()
	defer c.mu.Unlock()
	for i, m := range c.markers {
		if bytes.Equal(m, marker) {
			if lost > 0 && !c.found[i] {
				return false, fmt.Errorf("look for marker: %d frames were lost, so it may have been in one", lost)
			}
			return c.found[i], nil
		}
	}
	return false, fmt.Errorf("look for marker %.40q: it was not among the capture's markers", marker)
}

// Stop reads the frames already queued, ends the capture and returns the totals. It is idempotent.
func (c *Capture) Stop() Summary {
	c.stop.Do(func() {
		c.socket.interrupt()
		<-c.done
		c.socket.drain(c.count)
		c.socket.losses()
		c.socket.close()

		c.mu.Lock()
		defer c.mu.Unlock()
		if c.pcap != nil {
			c.sum.Err = c.pcap.close()
		}
	})
	return c.Summary()
}
