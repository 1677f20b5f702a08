// Package measure reads the CPU time and memory of processes, and summarizes repeated results, so that all benchmarks
// and tests report them in the same way.
package measure

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// CPUTime returns the user and system time that the given processes have used so far, together.
func CPUTime(pids ...int) (sum time.Duration, err error) {
	for _, pid := range pids {
		const schedulerClock = 2 // CPUCLOCK_SCHED, of the whole process: see clock_getcpuclockid(3)
		var t unix.Timespec
		if err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t); err != nil {
			return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
		}
		sum += time.Duration(t.Nano())
	}
	return sum, nil
}

// Memory is a kind of memory use, named as in proc_pid_status(5).
type Memory string

// The kinds of memory use.
const (
	Resident  Memory = "VmRSS"   // includes the pages of the executable, which processes share
	Peak      Memory = "VmHWM"   // the most that was resident
	Anonymous Memory = "RssAnon" // the resident heap and stacks
)

// MiB returns how much of this memory the given processes use, together.
func (m Memory) MiB(pids ...int) (sum float64, err error) {
	for _, pid := range pids {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0, err
		}
		_, value, _ := strings.Cut(string(status), "\n"+string(m)+":")
		var kib float64
		if _, err := fmt.Sscan(value, &kib); err != nil {
			return 0, fmt.Errorf("read %s of process %d: %w", m, pid, err)
		}
		sum += kib / 1024
	}
	return sum, nil
}

// Spread summarizes one result over several rounds.
type Spread struct{ Min, Median, Max float64 }

// SpreadOf summarizes at least one value. Of two middle values, the median is the greater.
func SpreadOf(values []float64) Spread {
	s := slices.Sorted(slices.Values(values))
	return Spread{s[0], s[len(s)/2], s[len(s)-1]}
}

// Format returns "median (min-max)" with so many decimal places.
func (s Spread) Format(digits int) string {
	return fmt.Sprintf("%.*f (%.*f-%.*f)", digits, s.Median, digits, s.Min, digits, s.Max)
}
