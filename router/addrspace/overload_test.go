package addrspace

import (
	"testing"
	"time"

	"weft/dev/overloadtest"
)

func TestOverloadSlowsGrowth(t *testing.T) {
	if d := growInterval(50); d != time.Second {
		t.Errorf("a healthy host waits %v", d)
	}
	overloadtest.Saturate(t)
	if d := growInterval(50); d != 31*time.Second {
		t.Errorf("an overloaded host waits %v, want 31s", d)
	}
}
