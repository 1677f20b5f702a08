package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/dev/kernellab"
)

// count returns the instructions per operation of each workload, between two ends.
func count(client, server end) (counts []float64, err error) {
	s, err := listen(server)
	if err != nil {
		return nil, err
	}
	err = client.do(func() error {
		// Otherwise the kernel decides from past run times whether WireGuard's workers preempt this thread, and so
		// how many context switches a packet takes.
		realTime := unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: 1, Flags: unix.SCHED_FLAG_RESET_ON_FORK}
		if err := unix.SchedSetAttr(0, &realTime, 0); err != nil {
			return fmt.Errorf("set real-time priority: %w", err)
		}
		s.open()
		for _, w := range workloads {
			repeat := func(n int) {
				for range n {
					w.run(s)
				}
			}
			repeat(1 + w.perRound/10) // for slow start, quick acknowledgements and the fast path's cache
			busy, err := busyTime(func() { repeat(w.perRound) })
			if err != nil {
				return err
			}
			counts = append(counts, float64(busy/kernellab.Instruction)/float64(w.perRound))
		}
		s.close(s.client)
		s.close(s.server)
		s.close(s.listener)
		return s.err
	})
	return counts, err
}

// busyTime returns how long the CPU works while f runs. An idle guest's clock jumps to the next timer, so that a single
// wait can look like millions of instructions.
func busyTime(f func()) (time.Duration, error) {
	time.Sleep(50 * time.Millisecond) // lets the kernel finish the deferred work of earlier traffic
	idleBefore, errBefore := idleTime()
	start := time.Now()
	f()
	elapsed := time.Since(start)
	idleAfter, errAfter := idleTime()
	return elapsed - (idleAfter - idleBefore), errors.Join(errBefore, errAfter)
}

var idleField = regexp.MustCompile(`\.idle_sleeptime *: (\d+) nsecs`)

// idleTime returns how long the only CPU has been idle. /proc/stat has it only in units of 10 ms.
func idleTime() (time.Duration, error) {
	const file = "/proc/timer_list"
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	field := idleField.FindSubmatch(text)
	if field == nil {
		return 0, errors.New(file + " has no idle time")
	}
	ns, err := strconv.ParseInt(string(field[1]), 10, 64)
	return time.Duration(ns), err
}
