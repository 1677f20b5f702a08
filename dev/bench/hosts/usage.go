package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"weft/dev/bench/measure"
)

// usage is the average cost of one idle host.
type usage struct {
	cpu                 float64 // percent of a core, router and WireGuard device together
	kbits               float64 // sent per second
	routerMiB, totalMiB float64 // anonymous resident memory of the router, and with its device
}

// totals are counters summed over all hosts.
type totals struct {
	cpu                 time.Duration
	sent                float64 // bytes
	routerMiB, totalMiB float64
}

func (f *fleet) measureIdle(during time.Duration) (usage, error) {
	before, err := f.sample()
	if err != nil {
		return usage{}, err
	}

	began := time.Now()
	time.Sleep(during)
	after, err := f.sample()

	n := float64(len(f.hosts))
	hostSeconds := n * time.Since(began).Seconds()
	return usage{
		cpu:       100 * (after.cpu - before.cpu).Seconds() / hostSeconds,
		kbits:     (after.sent - before.sent) * 8 / 1000 / hostSeconds,
		routerMiB: after.routerMiB / n,
		totalMiB:  after.totalMiB / n,
	}, err
}

// sample reads the counters of every process of the build that runs in one of the hosts.
func (f *fleet) sample() (t totals, err error) {
	routers := map[string]string{} // /proc/PID, by network namespace
	for _, h := range f.hosts {
		proc := fmt.Sprint("/proc/", h.PID)
		ns, err := os.Readlink(proc + "/ns/net")
		if err != nil {
			return t, err
		}
		routers[ns] = proc
		t.sent += field(proc+"/net/dev", "eth0:", 8)
	}

	all, err := filepath.Glob("/proc/[0-9]*")
	for _, proc := range all {
		// Errors are ignored, because processes come and go.
		ns, _ := os.Readlink(proc + "/ns/net")
		if exe, _ := os.Readlink(proc + "/exe"); routers[ns] == "" || exe != f.binary {
			continue
		}

		pid, _ := strconv.Atoi(filepath.Base(proc))
		cpu, _ := measure.CPUTime(pid) // zero if it has just exited
		heap, _ := measure.Anonymous.MiB(pid)
		t.cpu += cpu
		t.totalMiB += heap
		if routers[ns] == proc {
			t.routerMiB += heap
		}
	}
	return t, err
}

// field returns the i-th number after the last occurrence of a marker in a file, or 0.
func field(path, marker string, i int) float64 {
	b, _ := os.ReadFile(path)
	at := strings.LastIndex(string(b), marker)
	if at < 0 {
		return 0
	}
	fields := strings.Fields(string(b[at+len(marker):]))
	if i >= len(fields) {
		return 0
	}
	n, _ := strconv.ParseFloat(fields[i], 64)
	return n
}
