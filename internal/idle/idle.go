// Package idle reduces the cost of a mostly idle Go process.
//
// The router and the userspace device spend most of their lives handling single small packets. For each one, Go's
// scheduler wakes a second thread to look for more work, and a monitor thread that then polls every 20 µs. That
// costs more than the packet. So while a process uses little CPU, it runs goroutines on one thread and lets the
// kernel coalesce its timers. When it becomes idle, it also returns its unused memory.
package idle

import (
	"context"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/overload"
	"weft/internal/wait"
)

const (
	sampleInterval = 500 * time.Millisecond
	// A process is busy from the first interval in which it uses busyShare of a core, until it has stayed below
	// that for coolDown.
	busyShare = 0.15
	coolDown  = 10 * time.Second

	idleSlack = 2 * time.Millisecond
	busySlack = 50 * time.Microsecond // the kernel's default
)

// Run adapts the process to its load until ctx is done, and then leaves it configured as busy. While the process is
// busy, GOMAXPROCS is procs. Run also reports the lateness of its timer to package overload. A process must call it
// only once at a time.
func Run(ctx context.Context, procs int) {
	tick := time.NewTimer(sampleInterval)
	defer tick.Stop()
	defer configureRuntime(procs, busySlack)

	// The process starts out as idle: with a GOMAXPROCS of 1, and with timers that the kernel may delay to coalesce
	// them.
	usage := loadMeter{sampledAt: time.Now(), cpuTime: cpuTime()}
	configureRuntime(1, idleSlack)
	for busy := false; ; {
		select {
		case <-ctx.Done():
			return
		case due := <-tick.C:
			overload.Observe(time.Since(due))
		}

		wasBusy := busy
		busy = usage.recordSample(time.Now(), cpuTime())
		switch {
		case busy && !wasBusy:
			configureRuntime(procs, busySlack)
		case wasBusy && !busy:
			// The runtime would keep the heap of a burst, such as a join, for minutes.
			debug.FreeOSMemory()
			configureRuntime(1, idleSlack)
			// That collection counts as neither load nor lateness.
			usage = loadMeter{sampledAt: time.Now(), cpuTime: cpuTime()}
		}

		// At a whole second, the timer would also wait for the process's own loops, which is no sign of overload.
		tick.Reset(wait.OffPeak(sampleInterval))
	}
}

// loadMeter decides from samples of the process's CPU time whether it is busy.
type loadMeter struct {
	sampledAt time.Time
	cpuTime   time.Duration
	busyUntil time.Time
}

// recordSample records a reading and reports whether the process counts as busy.
func (l *loadMeter) recordSample(now time.Time, cpu time.Duration) bool {
	if float64(cpu-l.cpuTime) >= busyShare*float64(now.Sub(l.sampledAt)) {
		l.busyUntil = now.Add(coolDown)
	}
	l.sampledAt, l.cpuTime = now, cpu
	return now.Before(l.busyUntil)
}

func cpuTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t) // this clock always exists
	return time.Duration(t.Nano())
}

// configureRuntime sets GOMAXPROCS, and the timer slack of all threads.
func configureRuntime(procs int, slack time.Duration) {
	runtime.GOMAXPROCS(procs)
	// This fails in a binary built with cgo, whose timers then keep the default slack.
	_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(slack), 0)
}
