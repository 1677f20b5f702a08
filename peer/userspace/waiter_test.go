package userspace

import (
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// No wakeup is lost, whether the thread is parked or polls.
func TestWaiterWakes(t *testing.T) {
	stop, err := newEvent()
	if err != nil {
		t.Fatal(err)
	}
	defer stop.close()
	data, err := newEvent()
	if err != nil {
		t.Fatal(err)
	}
	defer data.close()

	woken := make(chan error)
	go func() {
		runtime.LockOSThread()
		w := stop.newWaiter(int(data))
		defer w.close()
		for round := 0; ; round++ {
			if round%64 < 48 {
				// Without a streak, the waiter parks.
				w.shortWaits = 0
			}
			err := w.wait()
			if err == nil {
				_, err = unix.Read(int(data), make([]byte, 8))
			}
			woken <- err
			if err != nil {
				return
			}
		}
	}()
	next := func() error {
		select {
		case err := <-woken:
			return err
		case <-time.After(time.Minute):
			return errors.New("it hangs")
		}
	}

	for round := range 3000 {
		data.signal()
		if err := next(); err != nil {
			t.Fatalf("round %d: the wait failed: %v", round, err)
		}
	}

	stop.signal()
	if err := next(); !errors.Is(err, errStopped) {
		t.Errorf("after the stop: %v", err)
	}
}

// A stream that begins in an idle process does not keep the other direction parked. Only the kernel's timer drives
// this test, because one of Go's would wake the scheduler.
func TestStreamDoesNotStarveParkedWaiter(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	stop, err1 := newEvent()
	data, err2 := newEvent()
	ticks, err3 := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	defer func() { stop.close(); data.close(); unix.Close(ticks) }()

	parked, stream := stop.newWaiter(int(data)), stop.newWaiter(ticks)
	var woken atomic.Bool
	var waiting sync.WaitGroup
	waiting.Go(func() { woken.Store(parked.wait() == nil) })
	defer func() { stop.signal(); waiting.Wait(); parked.close(); stream.close() }()

	schedule := unix.ItimerSpec{Value: unix.NsecToTimespec(100e6), Interval: unix.NsecToTimespec(1e6)}
	if err := unix.TimerfdSettime(ticks, 0, &schedule, nil); err != nil {
		t.Fatal(err)
	}

	one := [8]byte{1}
	wake := []unix.Iovec{{Base: &one[0], Len: 8}}
	for tick := 0; !woken.Load(); tick++ {
		if tick == 5000 {
			t.Fatal("the parked waiter has not woken")
		}
		if err := stream.wait(); err != nil {
			t.Fatal(err)
		}
		if _, err := rawRead(ticks, make([]byte, 8)); err != nil {
			t.Fatal(err)
		}
		if tick == 2*streamAfter {
			// The write is raw, like all calls of a stream.
			_ = rawWritev(int(data), wake)
		}
	}
}
