package integration

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestAllHostsKilled simulates a simultaneous power failure on all hosts. Processes, tunnels, sessions and the
// contents of /run are lost, so the mesh must recover from the state on disk.
func TestAllHostsKilled(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	do(t, hs[0], "launch")
	for _, h := range hs[1:] {
		join(t, h, do(t, hs[0], "token"), "host1") // by name, from /etc/hosts
	}
	a, b, c := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b"), attachWorkload(t, hs[2], "c")
	waitPeers(t, hs...)

	launched := func(t *testing.T, flags ...string) {
		t.Helper()
		for _, h := range hs {
			do(t, h, append([]string{"launch"}, flags...)...)
		}
	}
	whole := func(t *testing.T) {
		t.Helper()
		waitPeers(t, hs...)
		// The next subtest needs the peers' addresses.
		awaitWrites(t, hs...)
		allReach(t, a, b, c)
	}
	move := func(t *testing.T, last func(i int) int) {
		t.Helper()
		for i, h := range hs {
			if err := h.Move(netip.AddrFrom4([4]byte{192, 168, 48, byte(last(i))})); err != nil {
				t.Fatal(err)
			}
		}
	}

	t.Run("every address changes and a target's name resolves to the new one", func(t *testing.T) {
		cutPower(t, hs)
		move(t, func(i int) int { return 101 + i })
		launched(t, "--resume") // with the targets of the last run
		whole(t)
	})

	t.Run("launch without peers", func(t *testing.T) {
		cutPower(t, hs)
		launched(t)
		whole(t)
	})

	t.Run("graceful shutdown", func(t *testing.T) {
		var all sync.WaitGroup
		for _, h := range hs {
			all.Go(func() {
				if out, stderr, err := h.Run(weft, "stop"); err != nil {
					t.Errorf("weft stop: %v\n%s%s", err, out, stderr)
				}
			})
		}
		all.Wait()
		launched(t)
		whole(t)
	})

	// No targets remain, because a launch without peers or --resume clears them.
	t.Run("hosts swap addresses", func(t *testing.T) {
		cutPower(t, hs)
		// An intermediate step avoids duplicate addresses.
		move(t, func(i int) int { return 201 + i })
		move(t, func(i int) int { return 101 + (i+1)%len(hs) })
		launched(t)
		whole(t)
	})

	t.Run("every address changes and no target resolves to a new one", func(t *testing.T) {
		cutPower(t, hs)
		move(t, func(i int) int { return 111 + i })
		launched(t)
		// The operator needs to run only one command, on one host.
		do(t, hs[0], "connect", hs[1].Addr().String(), hs[2].Addr().String())
		whole(t)
	})

	t.Run("the new addresses survive another power failure", func(t *testing.T) {
		cutPower(t, hs)
		launched(t)
		whole(t)
	})

	for i, w := range []*workload{a, b, c} {
		r, err := reportOf(hs[i])
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(r.Attachments); len(r.Attachments) != 1 || !strings.Contains(got, "["+w.addr+"/12]") {
			t.Errorf("%s has the attachments %s, want only %s as before", hs[i].Name(), got, w.addr)
		}
	}
}

// awaitWrites waits until no host has data from its peers queued for the state file.
func awaitWrites(t *testing.T, hs ...*netlab.Host) {
	t.Helper()
	for _, h := range hs {
		eventually(t, 30*time.Second, h.Name()+" has written its peers' data", func() error {
			r, err := reportOf(h)
			if err != nil {
				return err
			}
			if queued := r.Router.Log.DiskQueue; queued > 0 {
				return fmt.Errorf("%d values are queued", queued)
			}
			return nil
		})
	}
}

// shutDown is cutPower after the router has exited, so the host keeps all that it has heard from its peers.
func shutDown(t *testing.T, h *netlab.Host) {
	t.Helper()
	endRouter(t, h, syscall.SIGTERM)
	cutPower(t, []*netlab.Host{h})
}
