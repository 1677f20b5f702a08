package measure

import (
	"os"
	"testing"
)

func TestSpread(t *testing.T) {
	if got, want := SpreadOf([]float64{4, 1.26, 9, 2}).Format(1), "4.0 (1.3-9.0)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestProcessUsage(t *testing.T) {
	const noProcess = 1<<22 + 1 // above PID_MAX_LIMIT
	if used, err := CPUTime(os.Getpid()); err != nil || used <= 0 {
		t.Errorf("CPUTime of this process: %v, %v", used, err)
	}
	if _, err := CPUTime(noProcess); err == nil {
		t.Error("CPUTime of a missing process returned no error")
	}

	for _, m := range []Memory{Resident, Anonymous} {
		if mib, err := m.MiB(os.Getpid()); err != nil || mib < 0.1 || mib > 1000 {
			t.Errorf("%s of this process: %v MiB, %v", m, mib, err)
		}
		if _, err := m.MiB(noProcess); err == nil {
			t.Errorf("%s of a missing process returned no error", m)
		}
	}
}
