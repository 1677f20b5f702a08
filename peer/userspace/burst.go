package userspace

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// A burst is burstPackets small packets in quick succession. A single request and reply is not a burst.
	burstPackets = 8
	burstWithin  = 200 * time.Microsecond
	// burstPause is how long to wait for more packets of a burst. The kernel adds up to 50 µs.
	burstPause = 150 * time.Microsecond
)

// burst detects runs of small packets. Batching them, like interrupt coalescing in a NIC, is several times cheaper
// than sending each alone.
type burst struct {
	times [burstPackets]time.Duration // of the last packets
	next  int                         // the oldest of them
}

func (b *burst) add(now time.Duration) {
	b.times[b.next] = now
	b.next = (b.next + 1) % burstPackets
}

func (b *burst) lasts(now time.Duration) bool { return now-b.times[b.next] < burstWithin }

// pause sleeps in a raw system call, which avoids the cost of Go's scheduler looking for other work.
func pause(d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&t)), 0, 0)
}
