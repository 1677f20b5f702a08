// Package overloadtest lets a test run as on an overloaded host.
package overloadtest

import (
	"testing"
	"time"

	"weft/internal/overload"
)

// Saturate gives this process the highest possible lag until the test ends: the backoff is then 490 ms for each
// peer, up to 15 s. The test must not be parallel, because the whole process shares the lag.
func Saturate(t testing.TB) {
	t.Cleanup(func() { settleAt(0) })
	settleAt(time.Second)
}

func settleAt(lag time.Duration) {
	for range 200 {
		overload.Observe(lag)
	}
}
