package doctor

import (
	"slices"
	"testing"
)

func TestExamineMTUs(t *testing.T) {
	unremarkable := []MTUProbe{{"full", 1420, 1420}, {"silent", 0, 0}, {"reported as a fault", 1200, 1420}}
	if got := ExamineMTUs(unremarkable); got != nil {
		t.Errorf("ExamineMTUs = %v, want no findings", got)
	}
	want := []Result{good("mtu", "routes follow a lower path MTU to host2 (1328 of 1420 bytes)")}
	if got := ExamineMTUs(append(unremarkable, MTUProbe{"host2", 1328, 1420})); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
