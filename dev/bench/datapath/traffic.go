package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/ipv4"
)

// warmUp is how long a device carries traffic before it is measured. It has been idle during the other paths' turns,
// and weft's needs up to a second to leave its idle mode (see package idle).
const warmUp = time.Second

// measure takes one measurement of each figure. The devices' CPU time is measured along with the total.
func (p *pair) measure(fs []figure, during time.Duration) (res result, err error) {
	if len(p.devices) > 0 {
		if _, err := p.streams(1, warmUp, nil); err != nil {
			return res, fmt.Errorf("%s: %w", p.name, err)
		}
	}

	for _, fig := range fs {
		switch fig {
		case smallAll:
			res[smallCPU], res[fig], err = p.cost(during, p.sendSmall)
		case virtualAll:
			_, res[fig], err = p.cost(during, p.service.sendSmall)
		case flowsAll:
			_, res[fig], err = p.cost(during, p.sendFlows(manyFlows))
		case newFlowsAll:
			_, res[fig], err = p.cost(during, p.sendFlows(newFlows))
		case bulkAll:
			res[bulkCPU], res[fig], err = p.cost(during, p.sendBulk)
		case smallRate:
			res[fig], err = p.smallRate(during)
		case stream1:
			res[fig], err = p.streams(1, during, nil)
		case stream4:
			res[fig], err = p.streams(4, during, nil)
		case pingIdle:
			res[fig], err = p.ping(during)
		case pingLoad:
			_, err = p.streams(1, during, func() (err error) { res[fig], err = p.ping(during); return err })
		case memory:
			res[fig], err = p.memory()
		}
		if err != nil {
			return res, fmt.Errorf("%s: %w", p.name, err)
		}
	}
	return res, nil
}

const (
	smallSize = 64 - 28   // what a packet of 64 bytes carries
	fullSize  = 1420 - 52 // what one of a TCP stream carries in WireGuard's tunnels; others differ little
	batch     = 128
	window    = 2 * batch // a socket's buffer holds as many, so that none is lost
	bulk      = 1 << 20
)

// sendSmall sends a batch of small packets, waits until all of it is there, and repeats that.
func (p *pair) sendSmall(during time.Duration) (packets float64, err error) {
	from, to, err := p.datagrams()
	if err != nil {
		return 0, err
	}
	defer from.Close()
	defer to.Close()

	out := messages(batch, smallSize)
	return exchange(ipv4.NewPacketConn(from), to, during, func() []ipv4.Message { return out })
}

// exchange sends the batches that next returns, each once the previous one has arrived.
func exchange(
	sender *ipv4.PacketConn,
	to *net.UDPConn,
	during time.Duration,
	next func() []ipv4.Message,
) (packets float64, err error) {
	receiver, in := ipv4.NewPacketConn(to), messages(batch, smallSize)
	for begin := time.Now(); time.Since(begin) < during; {
		for rest := next(); len(rest) > 0; {
			n, err := sender.WriteBatch(rest, 0)
			if err != nil {
				return 0, err
			}
			rest = rest[n:]
		}

		// The deadline ends the wait for a lost packet.
		_ = to.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		for arrived := 0; arrived < batch; {
			n, err := receiver.ReadBatch(in, 0)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			} else if err != nil {
				return 0, err
			}
			arrived += n
			packets += float64(n)
		}
	}
	return packets, nil
}

// sendBulk sends a megabyte by TCP, waits until all of it is there, and repeats that. Counted are the
// full packets that it would fill, not those that acknowledge them.
func (p *pair) sendBulk(during time.Duration) (packets float64, err error) {
	from, to, err := p.stream()
	if err != nil {
		return 0, err
	}
	defer from.Close()

	// The receiver runs until from is closed.
	go func() {
		defer to.Close()
		got := make([]byte, bulk)
		for {
			if _, err := io.ReadFull(to, got); err != nil {
				return
			}
			if _, err := to.Write(got[:1]); err != nil {
				return
			}
		}
	}()

	sent := 0
	text := make([]byte, bulk)
	ack := make([]byte, 1)
	for begin := time.Now(); time.Since(begin) < during; sent += bulk {
		if _, err := from.Write(text); err != nil {
			return 0, err
		}
		if _, err := io.ReadFull(from, ack); err != nil {
			return 0, err
		}
	}
	return float64(sent) / fullSize, nil
}

// smallRate is how many small packets pass in a second, in thousands, with at most window in flight.
func (p *pair) smallRate(during time.Duration) (float64, error) {
	from, to, err := p.datagrams()
	if err != nil {
		return 0, err
	}
	defer to.Close()

	var arrived atomic.Int64
	progress := make(chan struct{}, 1)
	var sending sync.WaitGroup
	defer sending.Wait()
	defer from.Close()

	sending.Go(func() {
		const few = 32
		sender, out := ipv4.NewPacketConn(from), messages(few, smallSize)
		for sent := int64(0); ; {
			if sent+few > arrived.Load()+window {
				select {
				case <-progress:
				case <-time.After(100 * time.Millisecond): // the others are lost
					sent = arrived.Load()
				}
				continue
			}

			n, err := sender.WriteBatch(out, 0)
			if err != nil {
				return
			}
			sent += int64(n)
		}
	})

	receiver, in, begin := ipv4.NewPacketConn(to), messages(window, smallSize), time.Now()
	_ = to.SetReadDeadline(begin.Add(during))
	for {
		n, err := receiver.ReadBatch(in, 0)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return float64(arrived.Load()) / 1e3 / time.Since(begin).Seconds(), nil
		} else if err != nil {
			return 0, err
		}

		arrived.Add(int64(n))
		select {
		case progress <- struct{}{}:
		default:
		}
	}
}

// streams is how many Gbit arrive in a second by n TCP streams. While they run it calls beside,
// unless that is nil.
func (p *pair) streams(n int, during time.Duration, beside func() error) (float64, error) {
	var arrived atomic.Int64
	var running sync.WaitGroup
	defer running.Wait()

	for range n {
		from, to, err := p.stream()
		if err != nil {
			return 0, err
		}
		defer from.Close()
		defer to.Close()

		running.Go(func() {
			for block := make([]byte, 1<<18); err == nil; {
				_, err = from.Write(block)
			}
		})
		running.Go(func() {
			for block := make([]byte, 1<<18); ; {
				n, err := to.Read(block)
				if err != nil {
					return
				}
				arrived.Add(int64(n))
			}
		})
	}

	time.Sleep(p.slowStart)
	// Discard what arrived while the streams were starting.
	arrived.Store(0)
	begin := time.Now()
	if beside != nil {
		if err := beside(); err != nil {
			return 0, err
		}
	} else {
		time.Sleep(during)
	}
	return float64(arrived.Load()) * 8 / 1e9 / time.Since(begin).Seconds(), nil
}

// ping is the median RTT of a ping, in µs.
func (p *pair) ping(during time.Duration) (float64, error) {
	const every = 10 * time.Millisecond
	out, _, err := p.containers[0].Run("ping",
		"-n", "-i", fmt.Sprint(every.Seconds()), "-c", fmt.Sprint(int(during/every)), p.addrs[1])
	if err != nil {
		return 0, err
	}
	return medianPing(out)
}

// medianPing reads the output of ping, in ms, and returns µs.
func medianPing(out string) (float64, error) {
	var took []float64
	for line := range strings.Lines(out) {
		_, after, _ := strings.Cut(line, " time=")
		if ms, err := strconv.ParseFloat(strings.TrimSuffix(strings.TrimSpace(after), " ms"), 64); err == nil {
			took = append(took, ms*1e3)
		}
	}

	if len(took) == 0 {
		return 0, errors.New("no ping was answered")
	}
	slices.Sort(took)
	return took[len(took)/2], nil
}
