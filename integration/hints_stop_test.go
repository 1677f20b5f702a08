package integration

import (
	"testing"

	"weft/internal/netlab"
)

//weft:stage hints
func TestHintForStoppedExposure(t *testing.T) {
	netlab.Require(t, "root")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	sh(t, h, "ip route add default dev eth0")
	do(t, h, "launch", "--no-port-mapping")
	do(t, h, "expose")

	const lookup, problem = "ip route get 10.40.0.1", "range stays unreachable"
	release := hintFor(t, h, "weft stop", problem, "ip route flush")
	// The second stop finds no router.
	hintFor(t, h, "weft stop", problem, "ip route flush")
	if out, err := outputOf(h, lookup); err == nil {
		t.Errorf("the stopped host routes the mesh's range: %s", out)
	}

	runHint(t, h, release)
	stopsReporting(t, h, "weft stop", problem)
	sh(t, h, lookup)
}
