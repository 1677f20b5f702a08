package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"weft/dev/kernellab"
)

// count returns the instructions per operation of each workload, between two ends.
func count(client, server end, workloads []workload) (counts []float64, err error) {
	sess, err := listen(server)
	if err != nil {
		return nil, err
	}

	err = client.do(func() error {
		// Otherwise the kernel decides from past run times whether WireGuard's workers preempt this thread, and so
		// how many context switches a packet takes.
		if err := setRealTime(0, applicationPriority); err != nil {
			return err
		}

		sess.open()
		for _, w := range workloads {
			repeat := func(n int) {
				for range n {
					w.run(sess)
				}
			}
			// Warm up, because of slow start, quick acknowledgements and the fast path's cache.
			repeat(1 + w.perRound/10)
			busy, err := busyTime(func() { repeat(w.perRound) })
			if err != nil {
				return err
			}
			counts = append(counts, float64(busy/kernellab.Instruction)/float64(w.perRound))
		}

		sess.close(sess.client)
		sess.close(sess.server)
		sess.close(sess.listener)
		return sess.err
	})
	return counts, err
}

// The real-time priorities.
const (
	applicationPriority = 1 + iota
	softIRQPriority
)

// setRealTime changes the scheduling of a thread; 0 is the calling one.
func setRealTime(thread int, priority uint32) error {
	attr := unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: priority, Flags: unix.SCHED_FLAG_RESET_ON_FORK}
	if err := unix.SchedSetAttr(thread, &attr, 0); err != nil {
		return fmt.Errorf("set real-time priority: %w", err)
	}
	return nil
}

// preferSoftIRQs lets ksoftirqd finish before the application continues. Linux 6.1 leaves all packets to that thread
// while it is runnable, and it stays runnable if the application that it wakes preempts it. A request then takes four
// more context switches, about 10,000 instructions, for as long as the traffic lasts.
func preferSoftIRQs() error {
	// ksoftirqd is among the kernel's first threads.
	const early = 100
	for pid := range early {
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)) // empty if there is no such process
		if string(name) == "ksoftirqd/0\n" {
			return setRealTime(pid, softIRQPriority)
		}
	}
	return errors.New("found no thread ksoftirqd/0")
}

// busyTime returns how long the CPU works while f runs. An idle guest's clock jumps to the next timer, so that a single
// wait can look like millions of instructions.
func busyTime(f func()) (time.Duration, error) {
	// Let the kernel finish the deferred work of earlier traffic.
	time.Sleep(50 * time.Millisecond)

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
