package names

import (
	"testing"
	"time"

	"weft/dev/fakecore"
	"weft/dev/overloadtest"
)

func TestOverloadDelaysNamesUnlessUrgent(t *testing.T) {
	var state fakecore.State
	nk := &Names{opts: Options{State: &state}}
	check := func(when string, hosts int, want time.Duration) {
		t.Helper()
		if got := nk.overloadBackoff(hosts); got != want {
			t.Errorf("%s: the backoff is %v, want %v", when, got, want)
		}
	}

	check("healthy", 50, 0)
	overloadtest.Saturate(t)
	check("overloaded", 50, 7500*time.Millisecond)
	check("overloaded in a small mesh", 2, 0)
	state.Enforcing = true
	check("overloaded with access rules", 50, 0)
}
