package userspace

import (
	"testing"
	"time"
)

func TestBurst(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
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
			now += c.every
			b.add(now)
		}
		if got := b.lasts(now); got != c.want {
			t.Errorf("%s: burst: %v, want %v", c.name, got, c.want)
		}
		if b.lasts(now + time.Millisecond) {
			t.Errorf("%s: the burst never ended", c.name)
		}
	}
}
