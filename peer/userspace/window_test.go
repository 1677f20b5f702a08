package userspace

import "testing"

func TestReplayWindow(t *testing.T) {
	var w replayWindow
	for i, c := range []struct {
		n    uint64
		want bool
	}{{0, true}, {0, false}, {1, true}, {5, true}, {3, true}, {3, false}, {9000, true}, {5, false}, {800, false}, {8000, true}, {8000, false},
		{9000, false}, {1 << 40, true}, {9001, false}, {1<<40 - 8000, true}, {1<<40 - 8000, false}, {1<<40 - 8200, false}, {1<<40 + 1, true}} {
		if got := w.accept(c.n); got != c.want {
			t.Errorf("step %d: take(%d) = %v, want %v", i, c.n, got, c.want)
		}
	}
}
