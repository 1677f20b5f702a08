package integration

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestLaunchFlags covers the launch flags that can be tested on a single host.
func TestLaunchFlags(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	listens := func() string {
		t.Helper()
		out, stderr, err := h.Run("busybox", "netstat", "-lntu")
		if err != nil {
			t.Fatal(stderr)
		}
		return out
	}
	workload := func(name string) string {
		t.Helper()
		w, err := h.Workload(name)
		if err != nil {
			t.Fatal(err)
		}
		return "netns:" + w.NetNSPath()
	}

	t.Run("--host", func(t *testing.T) {
		do(t, h, "launch")
		if out := listens(); !strings.Contains(out, ":::6783") && !strings.Contains(out, "0.0.0.0:6783") {
			t.Errorf("without --host, the router does not listen on all addresses:\n%s", out)
		}
		do(t, h, "reset")

		addr := h.Addr().String()
		do(t, h, "launch", "--host", addr)
		for l := range strings.Lines(listens()) {
			// The control address, which begins with fd, is inside the tunnels.
			if f := strings.Fields(l); f[0] == "tcp" && strings.HasSuffix(f[3], ":6783") && f[3] != addr+":6783" && !strings.HasPrefix(f[3], "fd") {
				t.Errorf("with --host %s, the router also listens on %s", addr, l)
			}
		}
		if out := listens(); !strings.Contains(out, addr+":6783 ") {
			t.Errorf("the router does not listen on --host %s:\n%s", addr, out)
		}
		do(t, h, "reset")
	})

	t.Run("--no-dns", func(t *testing.T) {
		if out := do(t, h, "launch", "--no-dns", "--json"); !json.Valid([]byte(out)) || !strings.Contains(out, "created mesh") {
			t.Errorf("weft launch --json = %q, want JSON that says \"created mesh\"", out)
		}
		if out := do(t, h, "dns-args"); out != "" {
			t.Errorf("weft dns-args = %q, want nothing", out)
		}
		if out := listens(); strings.Contains(out, ":53 ") {
			t.Errorf("a DNS server is listening:\n%s", out)
		}
		if out := do(t, h, "status"); strings.Contains(out, "Service: dns") || !strings.Contains(out, "Service: ipam") {
			t.Errorf("weft status should list the service ipam, but not dns:\n%s", out)
		}
		refused(t, h, []string{"dns-lookup", "web"}, "without DNS")
		if out := do(t, h, "attach", workload("nodns")); !strings.HasPrefix(out, "10.") {
			t.Errorf("weft attach = %q, want an address", out)
		}
		do(t, h, "reset")
	})

	t.Run("a range smaller than the default subnet", func(t *testing.T) {
		do(t, h, "launch", "--ipalloc-range", "10.32.1.0/24", "--ipalloc-default-subnet", "10.32.0.0/16")
		c := workload("narrow")
		if out := do(t, h, "attach", c, "--json"); !strings.Contains(out, "10.32.1.") {
			t.Errorf("weft attach = %q, want an address in 10.32.1.0/24", out)
		}
		if out := do(t, h, "ps"); !strings.Contains(out, "/16") {
			t.Errorf("the container is not in the default subnet: %s", out)
		}
		if out := do(t, h, "attach", "10.32.77.1/16", workload("operators")); out != "10.32.77.1" {
			t.Errorf("attach with a static IP: %q", out)
		}
		do(t, h, "reset")
	})

	t.Run("--ipalloc-range ''", func(t *testing.T) {
		do(t, h, "launch", "--ipalloc-range", "")
		c := workload("norange")
		refused(t, h, []string{"attach", c}, "without an address range")
		refused(t, h, []string{"prime"}, "without an address range")
		if out := do(t, h, "attach", "10.77.1.1/24", c); out != "10.77.1.1" {
			t.Errorf("attach with a static IP: %q", out)
		}
		if out := do(t, h, "status", "ipam"); strings.Contains(out, "%") {
			t.Errorf("status ipam without a range:\n%s", out)
		}
		do(t, h, "reset")
	})
}

// TestLaunchFlagsOnTwoHosts covers the launch flags whose tests need a second host.
func TestLaunchFlagsOnTwoHosts(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	const elsewhere = "203.0.113.9:7000"
	first := hs[0].Addr().String()
	do(t, hs[0], "launch", "--ipalloc-default-subnet", "10.33.7.0/24")
	if err := hs[1].WriteFile("/run/token", []byte(do(t, hs[0], "token")), 0o600); err != nil {
		t.Fatal(err)
	}
	do(t, hs[1], "launch", "--token-file", "/run/token", "--advertise-address", elsewhere, first)
	do(t, hs[1], "prime")
	waitPeers(t, hs...)

	// --ipalloc-default-subnet is a mesh-wide setting, so it also applies on the second host.
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	for _, w := range []*workload{a, b} {
		if !strings.HasPrefix(w.addr, "10.33.7.") {
			t.Errorf("%s has %s, which is outside the default subnet", w.Name(), w.addr)
		}
		if out := do(t, w.host, "status"); !strings.Contains(out, "DefaultSubnet: 10.33.7.0/24") || !strings.Contains(out, "Range: 10.32.0.0/12") {
			t.Errorf("weft status on %s lacks the default subnet or the range:\n%s", w.host.Name(), out)
		}
	}
	crosses(t, a, b, 10*time.Second)

	// --advertise-address replaces the discovered endpoints.
	out := do(t, hs[0], "status", "peers")
	if !strings.Contains(out, elsewhere) {
		t.Errorf("the advertised address is not known to others:\n%s", out)
	}
	_, endpoints, _ := strings.Cut(out, "endpoints: ")
	endpoints, _, _ = strings.Cut(endpoints, "\n")
	if endpoints != elsewhere {
		t.Errorf("host1 has the endpoints %q for host2, want only %s", endpoints, elsewhere)
	}

	// --resume restores the targets of the last run.
	targets := func() string { t.Helper(); return do(t, hs[1], "status", "targets") }
	do(t, hs[1], "stop")
	do(t, hs[1], "launch", "--resume")
	if out := targets(); !strings.Contains(out, first) {
		t.Errorf("targets of launch --resume: %q", out)
	}

	do(t, hs[1], "stop")
	do(t, hs[1], "set", "--reset", "advertise-address")
	do(t, hs[1], "launch")
	if out := targets(); out != "" {
		t.Errorf("targets of a fresh launch: %q", out)
	}
	waitPeers(t, hs...)
	crosses(t, b, a, 10*time.Second)

	// A member that is launched with another default subnet starts, but reports it.
	do(t, hs[1], "stop")
	do(t, hs[1], "launch", "--resume", "--ipalloc-default-subnet", "10.40.0.0/16")
	followHint(t, hs[1], "weft doctor", "10.40.0.0/16 differs from the mesh's", "weft set")
	crosses(t, a, attachWorkload(t, hs[1], "c"), 10*time.Second)
}

// Every host that knows an unreachable peer redials it, except a host with --no-discovery, which dials only its
// explicit targets.
func TestNoDiscovery(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "lost", "host3")
	launchMesh(t, hs[:2])
	token := do(t, hs[0], "token")
	if err := hs[2].WriteFile("/run/token", []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	do(t, hs[2], "launch", "--token-file", "/run/token", "--no-discovery", hs[0].Addr().String())
	waitPeers(t, hs...)
	for i, want := range map[int]string{0: "PeerDiscovery: enabled", 2: "PeerDiscovery: disabled"} {
		if out := do(t, hs[i], "status"); !strings.Contains(out, want) {
			t.Errorf("status on %s lacks %s:\n%s", hs[i].Name(), want, out)
		}
	}

	for _, h := range []*netlab.Host{hs[0], hs[2]} {
		if err := lab.Cut(h, hs[1]); err != nil {
			t.Fatal(err)
		}
	}
	join := hs[1].Addr().String() + ":6783"
	dials := func(h *netlab.Host) bool {
		t.Helper()
		out, stderr, err := h.Run("busybox", "netstat", "-nt")
		if err != nil {
			t.Fatal(stderr)
		}
		return strings.Contains(out, join)
	}
	// host1 redials repeatedly. By the start of its second attempt, host3 would have made one too.
	began := 0
	dialling := false
	eventually(t, 40*time.Second, "host1 dials the lost host", func() error {
		if dials(hs[2]) {
			t.Fatal("with --no-discovery, host3 dialled a host that is not one of its targets")
		}
		now := dials(hs[0])
		if now && !dialling {
			began++
		}
		dialling = now
		if began < 2 {
			return fmt.Errorf("%d times", began)
		}
		return nil
	})

	for _, h := range []*netlab.Host{hs[0], hs[2]} {
		if err := lab.Heal(h, hs[1]); err != nil {
			t.Fatal(err)
		}
	}
	// host1 reconnects, and informs host3.
	waitPeers(t, hs...)
}

// Until a host has joined, it cannot know who owns an address, so a static IP claim waits and reports why. It
// completes after the join, and the address then moves between hosts only when it is released.
func TestClaimBeforeJoining(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	for _, h := range hs {
		if err := h.WriteFile("/run/password", []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	do(t, hs[1], "launch", "--password-file", "/run/password", "host1")

	w, err := hs[1].Workload("w")
	if err != nil {
		t.Fatal(err)
	}
	claimant := "netns:" + w.NetNSPath()
	early, err := hs[1].Start("early", weft, "attach", "ip:10.32.0.9/12", claimant)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, "attach reports what it is waiting for", func() error {
		if log := early.Log(); !strings.Contains(log, "weft: waiting for address space: awaiting the bootstrap host") {
			return fmt.Errorf("output: %q", log)
		}
		return nil
	})

	do(t, hs[0], "launch", "--password-file", "/run/password")
	do(t, hs[1], "prime")
	ended(t, "attach", early)
	if err := early.Wait(); err != nil || !strings.Contains(early.Log(), "10.32.0.9\n") {
		t.Errorf("a claim in the bootstrap host's space: %v %s", err, early.Log())
	}

	other, err := hs[0].Workload("other")
	if err != nil {
		t.Fatal(err)
	}
	rival := "netns:" + other.NetNSPath()
	refused(t, hs[0], []string{"attach", "ip:10.32.0.9/12", rival}, "address 10.32.0.9 belongs to ", "(host2), which did not release it", "weft containers")
	if out := do(t, hs[0], "ps"); strings.Contains(out, "10.32.0.9") {
		t.Errorf("a claim that was refused is in weft ps:\n%s", out)
	}
	if out, _, err := other.Run("ip", "link", "show", "ethwe"); err == nil {
		t.Errorf("a claim that was refused left an interface:\n%s", out)
	}

	do(t, hs[1], "detach", "ip:10.32.0.9/12", claimant)
	eventually(t, 60*time.Second, "the address moves to the other host", func() error {
		out, stderr, err := hs[0].Run(weft, "attach", "ip:10.32.0.9/12", rival)
		if err != nil || strings.TrimSpace(out) != "10.32.0.9" {
			return fmt.Errorf("%v: %s%s", err, out, stderr)
		}
		return nil
	})

	owner := "10.47.254.9" // in the joining host's first grant
	if out := do(t, hs[1], "attach", "ip:"+owner+"/12", claimant); out != owner {
		t.Errorf("the claim after joining: %q", out)
	}
}
