package main

import (
	"errors"
	"os"
	"time"

	"weft/dev/bench/measure"
)

// cost is the CPU time, in µs, of one of the packets that send counts: that of the devices, and
// with the sender and the receiver, which are in this process.
func (p *pair) cost(
	during time.Duration,
	send func(time.Duration) (packets float64, err error),
) (devices, all float64, err error) {
	before, err := measure.CPUTime(p.devices...)
	if err != nil {
		return 0, 0, err
	}
	selfBefore, err := measure.CPUTime(os.Getpid())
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

	after, err := measure.CPUTime(p.devices...)
	if err != nil {
		return 0, 0, err
	}
	selfAfter, err := measure.CPUTime(os.Getpid())
	devices = micros(after-before) / packets
	return devices, devices + micros(selfAfter-selfBefore)/packets, err
}

func micros(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

// memory is the resident set of one host's device, in MiB.
func (p *pair) memory() (float64, error) {
	sum, err := measure.Resident.MiB(p.devices...)
	return sum / float64(len(p.hosts)), err
}
