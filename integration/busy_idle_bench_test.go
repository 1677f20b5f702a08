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

	return func() (rates []float64) {
		before := []float64{wakeUps(t, pids[0]), wakeUps(t, pids[1])}
		time.Sleep(period)
		for i, pid := range pids {
			rates = append(rates, (wakeUps(t, pid)-before[i])/period.Seconds())
		}
		return rates
	}
}

// wakeUps returns how often the threads of a process have gone to sleep.
func wakeUps(t *testing.T, pid int) (sum float64) {
	threads, err := procfs.AllThreads(pid)
	if err != nil {
		t.Fatal(err)
	}
	for _, thread := range threads {
		// A thread may have exited.
		if status, err := thread.NewStatus(); err == nil {
			sum += float64(status.VoluntaryCtxtSwitches)
		}
	}
	return sum
}
