package integration

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/dev/debianlab"
	"weft/internal/netlab"
)

// underPings runs action while from pings to, and checks that no ping is lost.
func underPings(t *testing.T, from *workload, to string, action func()) {
	t.Helper()
	ping, err := from.Start("ping", "ping", "-i", "0.02", to)
	if err != nil {
		t.Fatal(err)
	}
	awaitReplies := func(n int) {
		t.Helper()
		want := lastAnswered(ping.Log()) + n
		eventually(t, time.Minute, "pings are answered", func() error {
			if got := lastAnswered(ping.Log()); got < want {
				return fmt.Errorf("the last reply is number %d, want %d", got, want)
			}
			return nil
		})
	}

	awaitReplies(1)
	action()
	awaitReplies(100)

	if err := syscall.Kill(ping.Pid(), syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	ended(t, "ping", ping)
	allAnswered(t, ping.Log(), 100)
}

// openFiles lists what the router's file descriptors refer to.
func openFiles(t *testing.T, h *netlab.Host) (files []string) {
	t.Helper()
	dir := fmt.Sprintf("/proc/%d/fd/", routerPID(t, h))
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if to, err := os.Readlink(dir + e.Name()); err == nil {
			files = append(files, to)
		}
	}
	return files
}

// TestSet changes the settings of an unsupervised router, which restarts within its process.
func TestSet(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig", "curl")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs, "--no-port-mapping")
	customize(t, hs[1])
	waitPeers(t, hs...)
	h := hs[0]
	a, b := attachWorkload(t, h, "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 3)
	do(t, h, "expose", "--publish", "8080:b:80")
	do(t, h, "set", "--catalog")

	before := openFiles(t, h)
	underPings(t, a, b.addr, func() {
		for ttl := 2; ttl <= 9; ttl++ {
			do(t, h, "set", fmt.Sprint("--dns-ttl=", ttl))
		}
		refused(t, h, []string{"set", "--metrics-addr", "127.0.0.1:6784"}, "returned to the old", "address already in use")
	})
	eventually(t, 20*time.Second, "the earlier routers' files are closed", func() error {
		// A file that each restart leaks would add ten.
		if now := openFiles(t, h); len(now) > len(before)+4 {
			return fmt.Errorf("%d are open, want about %d:\n%v\nbefore:\n%v", len(now), len(before), now, before)
		}
		return nil
	})
	resolves(t, h, 10*time.Second, "b.weft.local", b.addr)
	says(t, h, time.Second, []string{"report", "-f", "TTL {{.DNS.TTL}}"}, "TTL 9")
	sh(t, h, "ss -Hltn sport 8500 | grep . && curl -sf 127.0.0.1:6782/metrics && ss -Hltn sport 8080 | grep .")
	do(t, h, "hide", "--publish", "8080:b:80")

	// This interrupts traffic, which must then recover.
	if out, err := outputOf(hs[1], "weft set --port 7783"); err != nil || !strings.Contains(out, "interrupts traffic") {
		t.Errorf("weft set --port returns %v, want success and a warning:\n%s", err, out)
	}
	a.eventuallyPings(t, b.addr, 3)
	waitPeers(t, hs...)

	// A crash keeps the changes, and a stop still removes the tunnel.
	killRouter(t, h)
	do(t, h, "launch", "--resume")
	says(t, h, time.Second, []string{"report", "-f", "TTL {{.DNS.TTL}}"}, "TTL 9")
	runHint(t, hs[1], "weft stop && ! ip link show weftwg && weft launch --resume")
	waitPeers(t, hs...)
}

// TestDatapathChange replaces the tunnel device in both directions. Without kernel WireGuard, the working device stays.
func TestDatapathChange(t *testing.T) {
	netlab.Require(t, "root", "busybox", "ping")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs, "--no-port-mapping")
	h := hs[0]
	a, b := attachWorkload(t, h, "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 3)

	datapath := []string{"report", "-f", "{{.Router.Datapath}}"}
	if !strings.Contains(do(t, h, datapath...), "kernel") {
		underPings(t, a, b.addr, func() {
			refused(t, h, []string{"set", "--datapath", "kernel"}, "this kernel has no WireGuard")
		})
		return
	}

	// As after an edit of the settings file: a supervisor would repeat a failed start forever.
	killRouter(t, h)
	_, err := h.Start("router", weft, "launch", "--foreground", "--resume", "--datapath", "userspace")
	if err != nil {
		t.Fatal(err)
	}
	says(t, h, time.Minute, datapath, "userspace")
	a.eventuallyPings(t, b.addr, 3)
	do(t, h, "stop")
	do(t, h, "launch", "--resume", "--datapath", "userspace")

	_, stderr, err := h.Run(weft, "set", "--datapath", "kernel")
	if err != nil || !strings.Contains(stderr, "recreates the tunnel device") {
		t.Errorf("weft set --datapath kernel returns %v, want success and a warning:\n%s", err, stderr)
	}
	says(t, h, time.Second, datapath, "kernel")
	a.eventuallyPings(t, b.addr, 3)
}

// TestAnsibleAndSet runs the documented playbook twice on whole hosts, and then changes settings under systemd.
func TestAnsibleAndSet(t *testing.T) {
	hs, play := ansibleHosts(t, debianlab.Debian12)
	play(documentedPlaybook(t, ""), 4)

	h := hs[0]
	const supervised = `[ $(cat /run/weft/weft.lock) = $(systemctl show --value -p MainPID weft) ]; cat /run/weft/weft.lock`
	pid := on(t, h, supervised)
	play(documentedPlaybook(t, ""), 0)
	if on(t, h, supervised) != pid {
		t.Error("the second run replaces the router")
	}

	on(t, h, "printf 'WEFT_DNS_TTL=5\\nWEFT_NICKNAME=from-file\\n' >/etc/default/weft; systemctl restart weft")
	on(t, h, "docker run -d --stop-timeout 0 --name web --network weft nginx")
	passes(t, hs[1], "weft dns-lookup web | grep .")
	on(t, hs[1], "docker run -d --name ping --network weft busybox ping -i 0.02 web")
	passes(t, hs[1], "docker logs ping | grep seq=50")

	on(t, h, "weft set --dns-ttl 9 --ipv6")
	if out := on(t, h, "weft set --metrics-addr 0.0.0.0:22 2>&1 || echo status $?"); !strings.Contains(out, "status 1") ||
		!strings.Contains(out, "returned to the old") {
		t.Errorf("weft set with a port that is in use does not fail and return to the old settings:\n%s", out)
	}
	on(t, hs[1], "n=$(docker logs ping | wc -l); timeout 60 sh -c \"until docker logs ping | grep -q seq=$((n + 100)); do sleep 0.2; done\"")
	allAnswered(t, stopPingContainer(t, hs[1]), 100)
	passes(t, h, "docker exec web ip -6 addr show scope global | grep inet6")
	on(t, h, "docker run --rm --network weft busybox ping -c 1 web")

	const want = "dns-ttl 9 saved ipv6 true saved metrics-addr 127.0.0.1:6782 default nickname from-file file"
	for _, when := range []string{"before", "after"} {
		got := on(t, h, "weft settings | grep -E '^(dns-ttl|ipv6|metrics-addr|nickname) ' | xargs; weft status | grep -q 'TTL: 9'")
		if got != want {
			t.Errorf("%s the reboot, the settings are %q, want %q", when, got, want)
		}
		on(t, h, supervised)
		if when == "before" {
			reboot(t, h)
		}
	}
	passes(t, h, "weft doctor")
}
