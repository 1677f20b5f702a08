package userspace

import (
	"testing"
	"time"
)

func TestBurst(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name  string
		every time.Duration // between packets
		want  bool
	}{
		{"a flood", 10 * time.Microsecond, true},
		{"eight clients that ask in turns", 40 * time.Microsecond, false},
		{"pings", time.Second, false},
	} {
		var b burst
		now := time.Hour
		for range 3 * burstPackets {
			now += tc.every
			b.recordPacket(now)
		}

		if got := b.inProgress(now); got != tc.want {
			t.Errorf("%s: burst: %v, want %v", tc.name, got, tc.want)
		}
		if b.inProgress(now + time.Millisecond) {
			t.Errorf("%s: the burst never ended", tc.name)
		}
	}
}
