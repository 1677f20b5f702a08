package integration

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A container is reachable as soon as its name resolves, even between two hosts that have never communicated and know
// of each other only through a third.
func TestFirstPacketIsDelivered(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	var workloads []*workload
	for i, h := range hs {
		workloads = append(workloads, attachWorkload(t, h, string(rune('a'+i))))
	}
	for _, h := range hs {
		for _, w := range workloads {
			resolves(t, h, 5*time.Second, w.Name()+".weft.local", w.addr)
		}
	}

	for _, from := range workloads {
		for _, to := range workloads {
			if from == to {
				continue
			}
			if out, _, err := from.Run("busybox", "ping", "-c", "1", "-W", stretchedSeconds(8), to.addr); err != nil {
				t.Errorf("%s pings %s: %v\n%s\n%s", from.Name(), to.Name(), err, out, tunnels(from.host, to.host))
			}
		}
	}

	// When an address is reused, clients of the previous container reach the new one immediately. Connecting to an
	// unallocated address fails with "Connection refused".
	next := attachWorkload(t, hs[1], "next")
	old := workloads[1]
	free := netip.MustParseAddr(next.addr).As4()
	free[3] += 100
	nobody := netip.AddrFrom4(free).String()
	do(t, hs[1], "detach", next.container)
	for _, from := range []*workload{workloads[0], attachWorkload(t, hs[1], "beside")} {
		from.eventuallyPings(t, old.addr, 1)
		do(t, hs[1], "detach", old.container)
		if _, stderr, err := from.Run("busybox", "nc", "-w", stretchedSeconds(5), nobody, "80"); err == nil || !strings.Contains(stderr, "Connection refused") {
			t.Errorf("%s connects to an unallocated address: %v\n%s", from.Name(), err, stderr)
		}

		do(t, hs[1], "attach", "ip:"+old.addr+"/12", next.container)
		if out, _, err := from.Run("busybox", "ping", "-c", "1", "-W", stretchedSeconds(1), old.addr); err != nil {
			t.Errorf("%s pings the container that reuses the address: %v\n%s", from.Name(), err, out)
		}
		next, old = old, next
		old.addr = next.addr
	}
}

// tunnels describes the hosts' tunnels, for failure messages.
func tunnels(hs ...*netlab.Host) string {
	var b strings.Builder
	for _, h := range hs {
		conns, _, _ := h.Run(weft, "status", "connections")
		wg, _, _ := h.Run("wg", "show", "weftwg")
		fmt.Fprintf(&b, "---- %s at %s\n%s", h.Name(), time.Now().UTC().Format("15:04:05.000"), conns)
		for l := range strings.Lines(wg) {
			if !strings.Contains(l, " key:") {
				b.WriteString(l)
			}
		}
	}
	return b.String()
}
