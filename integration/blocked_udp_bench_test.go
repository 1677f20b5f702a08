package integration

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"time"

	"weft/dev/bench/measure"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestBlockedUDPBench compares a tunnel over TCP with the last release's, and with a direct one. Each pair of hosts is
// a mesh of its own, with userspace WireGuard. The order rotates from round to round.
func TestBlockedUDPBench(t *testing.T) {
	testenv.Bench(t, "bench-blocked-udp")
	rounds := testenv.Size(t, 7)
	netlab.Require(t, "root", "nft", "ping", "git", "go")
	lab := newLab(t)

	pairs := []struct {
		name, path, binary string
		from, to           *workload
		mbits, pingMillis  []float64
	}{
		{name: "direct", path: "direct"},
		{name: "UDP blocked", path: "tcp"},
		{name: "UDP blocked, " + latestRelease, path: "tcp", binary: released(t, latestRelease)},
	}
	for i := range pairs {
		p := &pairs[i]
		hs := newHosts(t, lab, netlab.HostOptions{}, fmt.Sprint("ada", i), fmt.Sprint("bob", i))
		if p.binary != "" {
			install(t, p.binary, hs...)
		}
		if p.path == "tcp" {
			blockUDP(t, hs[1])
		}
		p.from, p.to = connectPair(t, hs, p.path, "--datapath", "userspace")

		// The first transfer starts the path MTU probe.
		transfer(t, p.from, p.to, 3*time.Second)
	}

	for round := range rounds {
		for i := range pairs {
			p := &pairs[(round+i)%len(pairs)]
			p.pingMillis = append(p.pingMillis, averagePing(t, p.from, p.to))
			p.mbits = append(p.mbits, transfer(t, p.from, p.to, time.Second))
		}
	}

	direct, previous := pairs[0], pairs[2]
	for _, p := range pairs {
		fmt.Printf("%-20s %s Mbit/s, %.2f of direct, %.2f of %s; ping %s ms\n", p.name, measure.SpreadOf(p.mbits).Format(0),
			middleRatio(p.mbits, direct.mbits), middleRatio(p.mbits, previous.mbits), latestRelease,
			measure.SpreadOf(p.pingMillis).Format(2))
	}
}

// averagePing returns the mean RTT of 50 pings, in milliseconds.
func averagePing(t *testing.T, from, to *workload) float64 {
	t.Helper()
	out, stderr, err := from.Run("ping", "-q", "-c", "50", "-i", "0.01", to.addr)
	summary := regexp.MustCompile(`= [\d.]+/([\d.]+)/`).FindStringSubmatch(out)
	if err != nil || summary == nil {
		t.Fatalf("ping: %v\n%s%s", err, out, stderr)
	}
	millis, err := strconv.ParseFloat(summary[1], 64)
	if err != nil {
		t.Fatal(err)
	}
	return millis
}
