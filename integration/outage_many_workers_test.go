package integration

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestWorkersFailAtOnce powers off WEFT_SIZE hosts together. The two survivors hide their names, and keep each
// other's. `make test-long` runs it with 50. With WEFT_TIMING set, it must take at most 30 s.
//
//weft:stage timing
func TestWorkersFailAtOnce(t *testing.T) {
	testenv.Long(t)
	workers := testenv.Size(t, 50)
	netlab.Require(t, "dig")
	names := []string{"host1", "host2"}
	for i := range workers {
		names = append(names, fmt.Sprint("worker", i))
	}
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, names...)
	launchMesh(t, hs, "--no-port-mapping")

	var addrs []string
	for _, h := range hs {
		w := attachWorkload(t, h, h.Name())
		do(t, h, "dns-add", w.container, "-h", "all.weft.local")
		addrs = append(addrs, w.addr)
	}
	survivors := hs[:2]
	for _, h := range survivors {
		for i, name := range names {
			resolves(t, h, 2*time.Minute, name+".weft.local", addrs[i])
		}
	}

	began := time.Now()
	var kills sync.WaitGroup
	for _, h := range hs[2:] {
		kills.Go(func() {
			if err := h.Kill(); err != nil {
				t.Error(err)
			}
		})
	}
	kills.Wait()
	t.Logf("powering off took %v", time.Since(began).Round(time.Millisecond))

	began = time.Now()
	for _, h := range survivors {
		resolves(t, h, 3*time.Minute, "all.weft.local", addrs[0], addrs[1])
	}
	took := time.Since(began)
	t.Logf("the names of %d hosts were hidden after %v", workers, took.Round(100*time.Millisecond))
	if testenv.ChecksTiming() && took > 30*time.Second {
		t.Errorf("that took %v, more than 30 s", took)
	}
}
