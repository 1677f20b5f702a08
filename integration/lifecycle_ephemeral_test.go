package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestEphemeralHost checks that a partitioned ephemeral host is removed and loses its tunnel. When the partition
// heals, the host drops its old address and works again.
func TestEphemeralHost(t *testing.T) {
	netlab.Require(t, "busybox")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "worker")
	first, worker := hs[0], hs[1]
	refused(t, first, []string{"launch", "--ephemeral"}, "an ephemeral host cannot create a mesh")
	do(t, first, "launch")
	join(t, worker, do(t, first, "token"), "--ephemeral", "--ephemeral-timeout", "1m", first.Addr().String())
	server, job := attachWorkload(t, first, "a"), attachWorkload(t, worker, "job")
	crosses(t, job, server, 20*time.Second)

	if err := lab.Cut(first, worker); err != nil {
		t.Fatal(err)
	}
	says(t, first, 120*time.Second, []string{"status", "ipam"}, "1048576 IPs")
	eventually(t, 10*time.Second, "the worker has no tunnel", func() error {
		if out := do(t, first, "status", "connections") + do(t, first, "status", "peers"); strings.Contains(out, "worker") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
	healthy(t, first)

	rival, err := first.Workload("rival")
	if err != nil {
		t.Fatal(err)
	}
	do(t, first, "attach", "ip:"+job.addr+"/12", "netns:"+rival.NetNSPath())
	if err := lab.Heal(first, worker); err != nil {
		t.Fatal(err)
	}
	says(t, worker, 90*time.Second, []string{"status"}, "its address "+job.addr+" belongs to ")
	crosses(t, attachWorkload(t, worker, "next"), server, 60*time.Second)
	if out, _, err := job.Run("busybox", "ping", "-c", "1", "-W", "1", server.addr); err == nil {
		t.Errorf("the old address still works:\n%s", out)
	}
	eventually(t, 60*time.Second, "the tunnel is direct again", func() error {
		if out := do(t, worker, "status"); strings.Contains(out, "UDP does not get through") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
}

// In TestWorkersVanish, WEFT_SIZE hosts join in turn, allocate an address and are powered off. Every second one is
// ephemeral. All their address space is reclaimed without --force. `make test-long` runs it with 50 workers.
//
//weft:stage failures
func TestWorkersVanish(t *testing.T) {
	testenv.Long(t)
	workers := testenv.Size(t, 50)
	netlab.Require(t, "busybox")
	lab := newLab(t)
	names := []string{"host1", "host2"}
	for i := range workers {
		names = append(names, fmt.Sprint("worker", i))
	}
	hs := newHosts(t, lab, netlab.HostOptions{}, names...)
	launchMesh(t, hs[:2])
	voters := []string{"report", "-f", "{{len .IPAM.Electors}} voters"}
	says(t, hs[0], 60*time.Second, voters, "2 voters")
	server := attachWorkload(t, hs[0], "a")
	token := do(t, hs[0], "token")

	for i, h := range hs[2:] {
		join(t, h, token, fmt.Sprint("--ephemeral=", i%2 == 1), "--ephemeral-timeout=1m", hs[0].Addr().String())
		crosses(t, attachWorkload(t, h, h.Name()), server, 30*time.Second)
		if err := h.Kill(); err != nil {
			t.Fatal(err)
		}
	}

	eventually(t, 4*time.Minute, "no worker owns addresses", func() error {
		out, stderr, _ := hs[0].Run(weft, "rmpeer", "--dead", "--older-than", "1m")
		if owners := do(t, hs[0], "status", "ipam"); strings.Contains(owners, "worker") {
			return fmt.Errorf("%s%s%s", out, stderr, owners)
		}
		return nil
	})
	says(t, hs[0], 10*time.Second, voters, "2 voters")
	crosses(t, attachWorkload(t, hs[1], "b"), server, 30*time.Second)
	healthy(t, hs[0])
}
