package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// joins launches a host with the mesh's token, without waiting for address space.
func joins(t *testing.T, h *netlab.Host, token string, args ...string) {
	t.Helper()
	if err := h.WriteFile("/run/token", []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	do(t, h, append([]string{"launch", "--token-file", "/run/token"}, args...)...)
}

// TestConsensus checks that the ring is initialized once the hosts agree. Until then, attach waits and reports why.
func TestConsensus(t *testing.T) {
	netlab.Require(t, "busybox")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3", "host4")
	do(t, hs[0], "launch", "--ipalloc-init", "consensus=3")
	says(t, hs[0], 10*time.Second, []string{"status"}, "awaiting consensus (quorum: 2, known: 1)")

	w, err := hs[0].Workload("early")
	if err != nil {
		t.Fatal(err)
	}
	early, err := hs[0].Start("early", weft, "attach", "netns:"+w.NetNSPath())
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, "attach reports what it is waiting for", func() error {
		if log := early.Log(); !strings.Contains(log, "weft: waiting for address space: awaiting consensus (quorum: 2, known: 1)") {
			return fmt.Errorf("output: %q", log)
		}
		return nil
	})

	// With a quorum present and an allocation waiting, the ring is initialized without the third host.
	token := do(t, hs[0], "token")
	joins(t, hs[1], token, hs[0].Addr().String())
	do(t, hs[1], "prime")
	ended(t, "attach", early)
	if log := early.Log(); !strings.Contains(log, "\n10.") {
		t.Errorf("weft attach printed %q, want an address", log)
	}
	says(t, hs[0], 20*time.Second, []string{"status", "ipam"}, "IPs (50.0% of total) (1 active)")

	// Later hosts request space from a peer, which needs no quorum.
	joins(t, hs[2], token, hs[0].Addr().String(), "--ipalloc-init", "consensus=5")
	do(t, hs[2], "prime")
	says(t, hs[2], 20*time.Second, []string{"status"}, "differs from that of the bootstrap host, which used consensus=3", "Status: ready")

	// An observer owns no space until a container needs an address.
	joins(t, hs[3], token, hs[1].Addr().String(), "--ipalloc-init", "observer")
	waitPeers(t, hs...)
	if out := do(t, hs[3], "status", "ipam"); strings.Contains(out, "host4") {
		t.Errorf("an observer owns part of the ring:\n%s", out)
	}
	d := attachWorkload(t, hs[3], "d")
	if !strings.HasPrefix(d.addr, "10.") {
		t.Errorf("an observer's container has %q", d.addr)
	}
}

// TestConsensusOfThree checks that the first three hosts divide the range 6/5/5, both by consensus and as named
// seeds.
func TestConsensusOfThree(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"consensus=3", "seed=host1,host2,host3"} {
		t.Run(how, func(t *testing.T) {
			lab := newLab(t)
			hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
			do(t, hs[0], "launch", "--ipalloc-init", how)
			if how != "consensus=3" {
				await := func() {
					says(t, hs[0], 10*time.Second, []string{"status"}, "awaiting the seed hosts: host2, host3")
				}
				await()
				if err := hs[0].Kill(); err != nil {
					t.Fatal(err)
				}
				// The router resumes without the flag, as the systemd unit launches it.
				do(t, hs[0], "launch", "--resume")
				await()
			}

			token := do(t, hs[0], "token")
			for _, h := range hs[1:] {
				joins(t, h, token, hs[0].Addr().String())
			}
			for _, h := range hs {
				do(t, h, "prime")
				out := says(t, h, 20*time.Second, []string{"status", "ipam"}, "393216 IPs (37.5% of total)")
				if strings.Count(out, "327680 IPs (31.2% of total)") != 2 {
					t.Errorf("the range is not divided 6/5/5:\n%s", out)
				}
			}
			refused(t, hs[0], []string{"launch", "--ipalloc-init", "observer"}, "already running")
		})
	}

	t.Run("the bootstrap host dies", func(t *testing.T) {
		lab := newLab(t)
		hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
		do(t, hs[0], "launch", "--ipalloc-init", "consensus=3")
		token := do(t, hs[0], "token")
		joins(t, hs[1], token, hs[0].Addr().String())
		says(t, hs[1], 20*time.Second, []string{"status"}, "awaiting consensus (quorum: 2, known: 2)")

		if err := hs[0].Kill(); err != nil {
			t.Fatal(err)
		}
		joins(t, hs[2], token, hs[1].Addr().String())
		says(t, hs[1], 40*time.Second, []string{"status"}, "host1) started it and is unreachable - 'rmpeer --force' if it is dead")

		out := do(t, hs[1], "rmpeer", "--force", "host1")
		if !strings.HasPrefix(out, "0 IPs taken over from ") {
			t.Errorf("weft rmpeer printed %q, want 0 IPs taken over", out)
		}
		for _, h := range hs[1:] {
			do(t, h, "prime")
			says(t, h, 20*time.Second, []string{"status", "ipam"}, "IPs (50.0% of total)")
		}
	})

	t.Run("observer", func(t *testing.T) {
		lab := newLab(t)
		h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
		refused(t, h, []string{"launch", "--ipalloc-init", "observer"}, "an observer cannot create a mesh")
	})
}

// TestTakeover checks that a dead host's address space is taken over exactly once, with a quorum, and that the host
// learns of it when it returns.
func TestTakeover(t *testing.T) {
	netlab.Require(t, "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	orphan := attachWorkload(t, hs[2], "c")
	awaitSpace(t, keeperShare, hs[1:]...)
	// Wait until all three hosts are voters. Otherwise the bootstrap host would need no agreement from the others.
	says(t, hs[0], 60*time.Second, []string{"report", "-f", "{{range .IPAM.Electors}}{{.}} {{end}}"}, "host1", "host2", "host3")

	refused(t, hs[0], []string{"rmpeer", "host3"}, "host3", "is alive")
	refused(t, hs[0], []string{"rmpeer", "nobody"}, `no host "nobody" is known`)
	refused(t, hs[0], []string{"rmpeer", "host1"}, "a host cannot remove itself")

	if err := hs[2].Kill(); err != nil {
		t.Fatal(err)
	}
	for _, h := range hs[:2] {
		says(t, h, 30*time.Second, []string{"status", "ipam"}, "host3)", "- unreachable!")
	}
	refused(t, hs[0], []string{"rmpeer", "host3"}, "is considered dead only after 1m0s")

	// Two operators run rmpeer concurrently, as soon as it is allowed.
	type outcome struct {
		out string
		err error
	}
	results := make(chan outcome, 2)
	for _, h := range hs[:2] {
		go func() {
			tick := time.NewTicker(time.Second)
			defer tick.Stop()
			for {
				out, stderr, err := h.Run(weft, "rmpeer", "host3")
				if err == nil || !strings.Contains(stderr, "is considered dead only after") || t.Context().Err() != nil {
					results <- outcome{out + stderr, err}
					return
				}
				<-tick.C
			}
		}()
	}

	won := 0
	for range 2 {
		r := <-results
		switch {
		case r.err == nil && strings.Contains(r.out, " IPs taken over from "):
			won++
			if !strings.HasPrefix(r.out, fmt.Sprint(keeperShare, " IPs")) {
				t.Errorf("the takeover does not match the host's first grant and reserve: %s", r.out)
			}
		case !strings.Contains(r.out, "took over from"):
			t.Errorf("the second rmpeer returned: %v %s", r.err, r.out)
		}
	}
	if won != 1 {
		t.Errorf("%d operators took the space over", won)
	}

	for _, h := range hs[:2] {
		eventually(t, 20*time.Second, "host3 owns nothing", func() error {
			if out := do(t, h, "status", "ipam"); strings.Contains(out, "host3") {
				return fmt.Errorf("%s", out)
			}
			return nil
		})
		healthy(t, h)
	}

	// Reallocate the container's address before the host returns. Otherwise the host might be granted the same space
	// again, and the container would keep its address.
	rival, err := hs[0].Workload("rival")
	if err != nil {
		t.Fatal(err)
	}
	do(t, hs[0], "attach", "ip:"+orphan.addr+"/12", "netns:"+rival.NetNSPath())
	do(t, hs[2], "launch")
	// The status names host1, whichever host won the takeover.
	says(t, hs[2], 30*time.Second, []string{"status"}, "its address "+orphan.addr+" belongs to ", "(host1)", "; try: weft attach net:")
	for _, h := range hs {
		resolves(t, h, 20*time.Second, "c.weft.local")
	}

	do(t, hs[2], "detach", orphan.container)
	// The new address comes from a new grant.
	again := do(t, hs[2], "attach", orphan.container)
	a := attachWorkload(t, hs[0], "a")
	a.eventuallyPings(t, again, 2)
	says(t, hs[2], 20*time.Second, []string{"status", "ipam"}, "host3)")
}

// TestTakeoverByForce checks that one of two hosts is not a quorum, and that --force overrides this at the operator's
// risk.
func TestTakeoverByForce(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	says(t, hs[0], 60*time.Second, []string{"report", "-f", "{{range .IPAM.Electors}}{{.}} {{end}}"}, "host1", "host2")
	awaitSpace(t, keeperShare, hs[1])

	// The bootstrap host dies.
	if err := hs[0].Kill(); err != nil {
		t.Fatal(err)
	}
	says(t, hs[1], 30*time.Second, []string{"status", "ipam"}, "host1)", "- unreachable!")
	refused(t, hs[1], []string{"rmpeer", "host1"}, "host1) was seen ", "is considered dead only after 1m0s")

	// A router that started later has never seen the dead host, so it must observe a full minute itself.
	killRouter(t, hs[1])
	do(t, hs[1], "launch")
	const tooSoon = "host1) is not known to have been unreachable for 1m0s: this router has only run for "
	refused(t, hs[1], []string{"rmpeer", "host1"}, tooSoon)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	eventually(t, 120*time.Second, "the minute is over", func() error {
		<-tick.C
		if _, stderr, err := hs[1].Run(weft, "rmpeer", "host1"); err == nil || strings.Contains(stderr, tooSoon) {
			return fmt.Errorf("%v: %s", err, stderr)
		}
		return nil
	})
	refused(t, hs[1], []string{"rmpeer", "host1"}, "no majority of the voters has confirmed that ", ": 2 of 2 are needed, and 1 are reachable (unreachable: ", "host1)", "allocated twice")

	out, stderr, err := hs[1].Run(weft, "rmpeer", "--force", "host1")
	if err != nil || !strings.Contains(out, "982784 IPs taken over from ") || !strings.Contains(stderr, "its addresses are allocated twice") {
		t.Fatalf("weft rmpeer --force: %v; want 982784 IPs taken over, with a warning\n%s%s", err, out, stderr)
	}
	says(t, hs[1], 10*time.Second, []string{"status"}, "by force, without a majority")
	says(t, hs[1], 10*time.Second, []string{"status", "ipam"}, "1048576 IPs (100.0% of total)")

	do(t, hs[0], "launch")
	do(t, hs[0], "prime")
	says(t, hs[0], 20*time.Second, []string{"status", "ipam"}, "host1)", "host2)")
}

// TestExhaustedRange checks that attach waits, and reports why, when the range is exhausted. An address that is freed
// on any host can be allocated on any other, even if that host owns only one address.
func TestExhaustedRange(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3", "host4")
	do(t, hs[0], "launch", "--ipalloc-range", "10.40.0.0/29")
	for _, h := range hs[1:] {
		join(t, h, do(t, hs[0], "token"), hs[0].Addr().String())
	}

	var all []*workload
	seen := map[string]bool{}
	for i := range 6 {
		w := attachWorkload(t, hs[i%len(hs)], fmt.Sprint("w", i))
		if seen[w.addr] {
			t.Errorf("%s was allocated twice", w.addr)
		}
		seen[w.addr] = true
		all = append(all, w)
	}

	var late []*netlab.Proc
	for i := range all {
		name := fmt.Sprint("late", i)
		w, err := hs[0].Workload(name)
		if err != nil {
			t.Fatal(err)
		}
		p, err := hs[0].Start(name, weft, "attach", "netns:"+w.NetNSPath())
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, 20*time.Second, "attach reports what it is waiting for", func() error {
			if log := p.Log(); !strings.Contains(log, "waiting for IP(s) to become available") {
				return fmt.Errorf("output: %q", log)
			}
			return nil
		})
		late = append(late, p)
	}

	for i, w := range all {
		do(t, hs[i%len(hs)], "detach", w.container)
	}
	for i, p := range late {
		eventually(t, 90*time.Second, fmt.Sprint("attach ", i, " exits"), func() error {
			select {
			case <-p.Done():
				return nil
			default:
				return fmt.Errorf("%q", p.Log())
			}
		})
		lines := strings.Fields(p.Log())
		if addr := lines[len(lines)-1]; p.Wait() != nil || !seen[addr] {
			t.Errorf("a waiting attach failed or got a duplicate address: %q", p.Log())
		} else {
			delete(seen, addr)
		}
	}
}
