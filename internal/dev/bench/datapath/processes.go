package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// cost is the processor time, in µs, of one of the packets that send counts: that of the devices, and
// with the sender and the receiver, which are in this process.
func (p *pair) cost(
	during time.Duration,
	send func(time.Duration) (packets float64, err error),
) (devices, all float64, err error) {
	before, err := processorTime(p.devices...)
	if err != nil {
		return 0, 0, err
	}
	selfBefore, err := processorTime(os.Getpid())
	if err != nil {
		return 0, 0, err
	}
	packets, err := send(during)
	if err == nil && packets == 0 {
		err = errors.New("nothing arrives")
	}
	if err != nil {
		return 0, 0, err
	}
	after, err := processorTime(p.devices...)
	if err != nil {
		return 0, 0, err
	}
	selfAfter, err := processorTime(os.Getpid())
	devices = micros(after-before) / packets
	return devices, devices + micros(selfAfter-selfBefore)/packets, err
}

func micros(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

// processorTime is how long processes have run so far, together.
func processorTime(pids ...int) (sum time.Duration, err error) {
	for _, pid := range pids {
		var t unix.Timespec
		const schedulerClock = 2 // CPUCLOCK_SCHED, of the whole process: see clock_getcpuclockid(3)
		if err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t); err != nil {
			return 0, fmt.Errorf("read the processor time of process %d: %w", pid, err)
		}
		sum += time.Duration(t.Nano())
	}
	return sum, nil
}

// memory is the resident set of one host's device, in MiB (proc(5)).
func (p *pair) memory() (float64, error) {
	var sum float64
	for _, pid := range p.devices {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0, err
		}
		_, after, _ := bytes.Cut(text, []byte("\nVmRSS:"))
		var kib float64
		if _, err := fmt.Sscan(string(after), &kib); err != nil {
			return 0, err
		}
		sum += kib / 1024
	}
	return sum / float64(len(p.hosts)), nil
}
