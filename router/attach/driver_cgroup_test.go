package attach

import (
	"os"
	"slices"
	"strings"
	"testing"

	"weft/host/netns"
)

func TestProcessesIn(t *testing.T) {
	own, err := netns.ID(pidNetNS(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	if got := processesIn(own); !slices.Contains(got, os.Getpid()) {
		t.Errorf("the processes in %s are %v, want %d among them", own, got, os.Getpid())
	}

	device, inode, _ := strings.Cut(own, ":")
	for _, other := range []string{"", device + ":1", device + "0:" + inode, own[:len(own)-1], own + "0"} {
		if got := processesIn(other); len(got) > 0 {
			t.Errorf("the processes in %q are %v, want none", other, got)
		}
	}
}
