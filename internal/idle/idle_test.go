package idle

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"

	"weft/internal/overload"
)

func TestLoad(t *testing.T) {
	l := loadMeter{sampledAt: time.Unix(1, 0)}
	for i, step := range []struct {
		elapsed, used time.Duration
		busy          bool
	}{
		{sampleInterval, time.Millisecond, false},
		{10 * sampleInterval, sampleInterval, false}, // a late tick on an overloaded host
		{sampleInterval, sampleInterval / 2, true},
		{coolDown / 2, 0, true},
		{sampleInterval, sampleInterval, true},
		{coolDown - sampleInterval, 0, true},
		{sampleInterval, 0, false},
	} {
		if got := l.recordSample(l.sampledAt.Add(step.elapsed), l.cpuTime+step.used); got != step.busy {
			t.Errorf("step %d: busy is %v", i, got)
		}
	}
}

func TestRunStartsIdleAndEndsBusy(t *testing.T) {
	const procs = 3
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})

	go func() {
		defer close(done)
		Run(ctx, procs)
	}()
	for runtime.GOMAXPROCS(0) == 2 {
		time.Sleep(time.Millisecond)
	}
	if n := runtime.GOMAXPROCS(0); n != 1 {
		t.Errorf("GOMAXPROCS is %d while idle", n)
	}

	cancel()
	<-done
	if n := runtime.GOMAXPROCS(0); n != procs {
		t.Errorf("GOMAXPROCS is %d after Run, want %d", n, procs)
	}
}

func TestRunReportsLag(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	overload.Observe(time.Second)
	before := overload.Lag()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	running.Go(func() { Run(ctx, 2) })
	for overload.Lag() == before {
		select {
		case <-ctx.Done():
			t.Fatal("Run reported no lag")
		case <-time.After(sampleInterval / 10):
		}
	}
}
