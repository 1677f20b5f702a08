package userspace

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// A burst is burstPackets small packets in quick succession. A single request and reply is not a burst.
	burstPackets = 8
	burstWindow  = 200 * time.Microsecond
	// burstPause is how long to wait for more packets of a burst. The kernel adds up to 50 µs.
	burstPause = 150 * time.Microsecond
)

// burst detects runs of small packets. Batching them, like interrupt coalescing in a NIC, is several times cheaper
// than sending each alone.
type burst struct {
	arrivals [burstPackets]time.Duration // a ring of the times of the last packets
	oldest   int                         // index of the oldest of them
}

func (b *burst) recordPacket(now time.Duration) {
	b.arrivals[b.oldest] = now
	b.oldest = (b.oldest + 1) % burstPackets
}

func (b *burst) inProgress(now time.Duration) bool { return now-b.arrivals[b.oldest] < burstWindow }

// rawSleep sleeps in a raw system call, which avoids the cost of Go's scheduler looking for other work.
func rawSleep(d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&t)), 0, 0)
}
