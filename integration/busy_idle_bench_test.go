package integration

import (
	"testing"
	"time"

	"github.com/prometheus/procfs"
)

// idleBesideNetworks is the operation of TestBusyBench in which nothing happens.
func idleBesideNetworks(t *testing.T, s *busySite) func() []float64 {
	h := s.launchDocker(t)
	addNetworks(t, h, s.size)
	leavesBroken(h, "node", "node mode is off")
	pids := []int{routerPID(t, h), dockerdPID(t, h)}

	// A router counts as busy for 10 s after its last work.
	const period = 10 * time.Second
	awaitQuiet(t, period, pids...)

	return func() []float64 {
		before := []map[int]uint64{wakeUps(t, pids[0]), wakeUps(t, pids[1])}
		time.Sleep(period)

		rates := make([]float64, len(pids))
		for i, pid := range pids {
			// A thread takes its count with it when it exits, so each is compared with itself.
			for thread, count := range wakeUps(t, pid) {
				rates[i] += float64(count-before[i][thread]) / period.Seconds()
			}
		}
		return rates
	}
}

// wakeUps returns how often each thread of a process has gone to sleep, by its ID.
func wakeUps(t *testing.T, pid int) map[int]uint64 {
	threads, err := procfs.AllThreads(pid)
	if err != nil {
		t.Fatal(err)
	}

	counts := map[int]uint64{}
	for _, thread := range threads {
		// A thread may have exited.
		if status, err := thread.NewStatus(); err == nil {
			counts[thread.PID] = status.VoluntaryCtxtSwitches
		}
	}
	return counts
}
