package main

import (
	"testing"
	"time"

	"weft/internal/netlab"
)

// The test runs one short round over routed links, which do not require building any program.
func TestMeasure(t *testing.T) {
	netlab.Require(t, "root", "ip", "ping")
	if err := netlab.Sweep(); err != nil {
		t.Fatal(err)
	}
	lab, err := netlab.New(netlab.Options{Name: t.Name()})
	if err != nil {
		t.Fatal(err)
	}
	defer lab.Close()
	p, err := connect(lab, "", crossHost[0])
	if err != nil {
		t.Fatal(err)
	}

	got, err := p.measure(crossHostFigures, 100*time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range append(crossHostFigures, smallCPU, bulkCPU) {
		ofDevices := f == smallCPU || f == bulkCPU || f == memory
		if x := got[f]; (x > 0) == ofDevices {
			t.Errorf("%s: got %v", about[f].title, x)
		}
	}
}

func TestSameHost(t *testing.T) {
	netlab.Require(t, "root", "ip", "ping", "nsenter", "sysctl")
	lab, err := netlab.New(netlab.Options{Name: t.Name()})
	if err != nil {
		t.Fatal(err)
	}
	defer lab.Close()
	p, err := connectLocally(lab, "", sameHost[0])
	if err != nil {
		t.Fatal(err)
	}

	if err := p.addNamespaces(2, 4, sameHost[0].attach); err != nil {
		t.Fatal(err)
	}
	if out, _, err := p.containers[0].Run("ping", "-c1", "-W10", "10.99.1.4"); err != nil {
		t.Errorf("the last namespace is unreachable: %v\n%s", err, out)
	}

	if got, err := p.measure([]figure{smallAll, flowsAll}, 100*time.Millisecond); err != nil ||
		got[smallAll] <= 0 || got[flowsAll] <= 0 {
		t.Errorf("got %v, %v", got, err)
	}
}
