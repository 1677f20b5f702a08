package integration

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

var (
	pingSeq  = regexp.MustCompile(`icmp_seq=(\d+) ttl`)
	pingSent = regexp.MustCompile(`(\d+) packets transmitted`)
)

// lastAnswered returns the sequence number of the last ping that was answered.
func lastAnswered(out string) int {
	last := 0
	for _, m := range pingSeq.FindAllStringSubmatch(out, -1) {
		n, _ := strconv.Atoi(m[1])
		last = max(last, n)
	}
	return last
}

// allAnswered checks that at least the given number of pings were answered, and that each was answered exactly once,
// except those in flight when ping was interrupted. ping counts those as lost, but they were sent long after all
// routers had restarted.
func allAnswered(t *testing.T, out string, least int) {
	t.Helper()
	// The pings of the last second may be unanswered, and a busy machine replies later.
	inFlight := int(stretched(time.Second) / (10 * time.Millisecond))
	next := 1
	seen := map[int]bool{}
	for _, m := range pingSeq.FindAllStringSubmatch(out, -1) {
		n, _ := strconv.Atoi(m[1])
		if seen[n] {
			t.Errorf("ping %d was answered twice", n)
		}
		seen[n] = true
	}

	for seen[next] {
		next++
	}
	answered := next - 1
	sent := 0
	if m := pingSent.FindStringSubmatch(out); m != nil {
		sent, _ = strconv.Atoi(m[1])
	}

	if answered != len(seen) {
		t.Errorf("%d pings were answered, but with a gap after number %d: %s", len(seen), answered, tail(out, 400))
	}
	if sent-answered > inFlight {
		t.Errorf("%d pings were sent and %d answered, want at most %d in flight", sent, answered, inFlight)
	}
	if want := max(100, least); answered < want {
		t.Errorf("%d pings were answered without a gap, want at least %d", answered, want)
	}
	if strings.Contains(out, "Unreachable") {
		t.Errorf("ping reported an unreachable destination: %s", tail(out, 400))
	}
}

// stopPingContainer interrupts BusyBox's ping in the container "ping", and returns its output for allAnswered.
func stopPingContainer(t *testing.T, h runner) string {
	t.Helper()
	return fromBusyBox(on(t, h, "docker kill --signal INT ping >/dev/null; docker wait ping >/dev/null; docker logs ping"))
}

// fromBusyBox converts the output of BusyBox's ping, which counts from 0, to that of iputils, which counts from 1.
func fromBusyBox(out string) string {
	// BusyBox exits from its signal handler, which prints a line again if the signal arrived while it was written.
	// The line of a real duplicate differs, because it ends with "(DUP!)".
	lines := slices.Compact(strings.Split(out, "\n"))
	return strings.NewReplacer(" seq=0 ", " first ", " seq=", " icmp_seq=").Replace(strings.Join(lines, "\n"))
}

func TestBusyBoxPingKeepsOnlyRealDuplicates(t *testing.T) {
	const reply = "64 bytes from 10.32.0.2: seq=2 ttl=64 time=0.059 ms"
	for second, want := range map[string]int{reply: 1, reply + " (DUP!)": 2} {
		out := fromBusyBox(reply + "\n" + second + "\n")
		if got := len(pingSeq.FindAllString(out, -1)); got != want {
			t.Errorf("got %d replies, want %d:\n%s", got, want, out)
		}
	}
}
