package integration

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestRouterKilled kills and immediately restarts a router twenty times (four in a VM) under traffic. No packet
// may be lost, no address may change, and the restarted router must never be mistaken for a clone.
//
//weft:stage core uncached
func TestRouterKilled(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	resolves(t, hs[0], 5*time.Second, "b.weft.local", b.addr)
	a.eventuallyPings(t, b.addr, 3)
	before, err := reportOf(hs[0])
	if err != nil {
		t.Fatal(err)
	}

	kills := 20
	pause := 10 * time.Millisecond
	// The VM's CPU is slow.
	if testenv.InVM() {
		kills, pause = 4, 100*time.Millisecond
	}
	// The traffic is 100 pings per second and a checksummed TCP stream of a few megabytes per second (one in
	// a VM). The stream is paced so that no queue overflows, which leaves the kills as the only possible cause of
	// loss.
	ping, err := a.Start("ping", "ping", "-i", "0.01", b.addr)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.Start("sink", "sh", "-c", "sleep 1000 | busybox nc -l -p 9000 | tee /run/received | sha256sum >/run/sum"); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, "the sink listens", func() error {
		out, _, err := b.Run("busybox", "netstat", "-ltn")
		if err == nil && !strings.Contains(out, ":9000") {
			err = errText("not yet")
		}
		return err
	})
	source, err := a.Start("source", "sh", "-c", `mkfifo /run/copy; sha256sum </run/copy >/run/sent &
		(i=0; while [ ! -e /run/enough ]; do i=$((i+1)); yes "line of part $i of a stream that must arrive whole" | head -c 100000; busybox usleep `+fmt.Sprint(pause.Microseconds())+`; done) |
		tee /run/copy | busybox nc `+b.addr+` 9000; wait`)
	if err != nil {
		t.Fatal(err)
	}

	devices := []int{devicePID(t, hs[0]), devicePID(t, hs[1])}
	for i := range kills {
		h, device := hs[i%2], devices[i%2]
		if err := syscall.Kill(routerPID(t, h), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		do(t, h, "launch")
		if got := devicePID(t, h); got != device {
			t.Fatalf("kill %d: the device process of %s changed from %d to %d", i, h.Name(), device, got)
		}
	}
	waitPeers(t, hs...)
	killedLast := lastAnswered(ping.Log())
	eventually(t, 30*time.Second, "pings are answered after the last kill", func() error {
		if n := lastAnswered(ping.Log()); n < killedLast+50 {
			return fmt.Errorf("the last one is %d, was %d", n, killedLast)
		}
		return nil
	})

	if err := ping.Kill(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	ended(t, "ping", ping)
	allAnswered(t, ping.Log(), killedLast+50)
	a.losesNoPing(t, b.addr, 3)
	t.Log(strings.TrimSpace(tail(ping.Log(), 200)))

	if err := a.WriteFile("/run/enough", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ended(t, "the source", source)
	sent, err := a.ReadFile("/run/sent")
	if err != nil || len(sent) < 64 {
		t.Fatalf("the checksum of the sent data: %q (%v)", sent, err)
	}
	eventually(t, 10*time.Second, "the stream arrived intact", func() error {
		got, err := b.ReadFile("/run/sum")
		if err == nil && !bytes.Equal(got, sent) {
			err = fmt.Errorf("checksum %q, want %q", got, sent)
		}
		return err
	})
	size, _, err := b.Run("stat", "-c", "%s", "/run/received")
	if n, _ := strconv.Atoi(strings.TrimSpace(size)); err != nil || n < kills*250_000 {
		t.Errorf("only %d bytes were sent, which is too little load (%v)", n, err)
	} else {
		t.Logf("%d bytes over TCP", n)
	}

	after, err := reportOf(hs[0])
	if err != nil {
		t.Fatal(err)
	}
	if fmt.Sprint(after.Attachments) != fmt.Sprint(before.Attachments) || after.Router.ID != before.Router.ID {
		t.Errorf("attachments changed:\n%v\n%v", before.Attachments, after.Attachments)
	}
	for _, h := range hs {
		// The counters also reveal a false clone detection that has cleared in the meantime.
		metrics, stderr, err := h.Run("busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:6782/metrics")
		if err != nil || !strings.Contains(metrics, "weft_info") {
			t.Errorf("%s: read metrics: %v\n%s", h.Name(), err, stderr)
		}
		for l := range strings.Lines(metrics) {
			if f := strings.Fields(l); len(f) == 2 && strings.Contains(f[0], "clone") && f[1] != "0" {
				t.Errorf("%s mistook the restarted router for a clone: %s", h.Name(), l)
			}
		}
		r, err := reportOf(h)
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range r.Router.Notices {
			if strings.Contains(n, "identity") || strings.Contains(n, "clone") {
				t.Errorf("%s mistook the restarted router for a clone: %s", h.Name(), n)
			}
		}
	}
	resolves(t, hs[1], 5*time.Second, "a.weft.local", a.addr)
}

// devicePID returns the PID of a host's userspace WireGuard device, or 0 with kernel WireGuard.
func devicePID(t *testing.T, h *netlab.Host) int {
	t.Helper()
	if r, err := reportOf(h); err == nil && r.Router.Datapath == "kernel" {
		return 0
	}
	b, err := h.ReadFile("/run/weft/device.pid")
	if err != nil {
		t.Fatal(err)
	}
	var pid int
	if _, err := fmt.Sscan(string(b), &pid); err != nil {
		t.Fatal(err)
	}
	return pid
}
