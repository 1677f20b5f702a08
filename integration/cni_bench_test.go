package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestCNIBench compares ADD with that of the reference bridge plugin and host-local, beside 10 and 250 pods. Each
// has a host of its own, and they alternate. WEFT_SIZE is the number of rounds.
func TestCNIBench(t *testing.T) {
	testenv.Bench(t, "bench-cni")
	rounds := testenv.Size(t, 40)
	bridge := filepath.Join(referencePlugins(t), "bridge")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "mesh", "reference", "peer")

	// Both keep their state on the same disk, where weft waits for fsync.
	state, err := os.MkdirTemp("/var/tmp", "weft-bench-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(state) })
	launchMesh(t, []*netlab.Host{hs[0], hs[2]}, "--node", "--state-dir", state+"/weft")
	waitPeers(t, hs[0], hs[2])

	reference := map[string]any{
		"type":             "bridge",
		"isDefaultGateway": true,
		"ipam":             map[string]any{"type": "host-local", "subnet": "10.88.0.0/16", "dataDir": state + "/cni"},
	}
	pods := 0
	add := func(contender int) (took time.Duration, remove func()) {
		pods++
		h := hs[contender]
		pod := newPod(t, h, fmt.Sprint("pod", pods))
		call := podCall(pod.Workload)
		if contender == 1 {
			call.plugin, call.conf = bridge, reference
		}
		call = call.with("cniVersion", "1.0.0")
		began := time.Now()
		call.expect(t, h, "ADD", 0)
		return time.Since(began), func() {
			call.expect(t, h, "DEL", 0)
			pod.Close()
		}
	}

	limits := map[int]float64{10: 2.0, 250: 1.3} // about a fifth above the ratios in docs/performance.md
	running := 0
	for _, beside := range []int{10, 250} {
		for ; running < beside; running++ {
			add(0)
			add(1)
		}

		var times [2][]time.Duration
		for range rounds {
			for contender := range times {
				// Let the kernel and the router finish the last removal.
				time.Sleep(100 * time.Millisecond)
				took, remove := add(contender)
				times[contender] = append(times[contender], took)
				remove()
			}
		}

		at := func(contender, percent int) float64 {
			return slices.Sorted(slices.Values(times[contender]))[rounds*percent/100].Seconds() * 1000
		}
		ratio := at(0, 50) / at(1, 50)
		t.Logf("beside %d pods: weft %.1f ms (p90 %.1f), bridge %.1f ms (p90 %.1f), ratio %.2f",
			beside, at(0, 50), at(0, 90), at(1, 50), at(1, 90), ratio)
		if testenv.ChecksTiming() && ratio > limits[beside] {
			t.Errorf("beside %d pods, ADD takes more than %v times as long as the reference", beside, limits[beside])
		}
	}
}
