package integration

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// stateOf returns everything that weft could change on a host, except what host.Remove is documented to leave.
func stateOf(h *netlab.Host) string {
	var b strings.Builder
	for _, c := range [][]string{{"ip", "-br", "link"}, {"ip", "-4", "route", "show", "table", "all"}, {"ip", "-6", "route"}, {"ip", "rule"}, {"nft", "list", "ruleset"},
		{"ip", "-6", "rule"}, {"ip", "-6", "route", "show", "table", "87"}, {"sh", "-c", "grep . /proc/sys/net/ipv4/conf/all/* /proc/sys/net/ipv4/ip_forward | grep -v send_redirects"},
		{"sh", "-c", "ls -A /run/weft /var/lib/weft /run/wireguard 2>/dev/null"}} {
		out, _, _ := h.Run(c...)
		fmt.Fprintf(&b, "%v\n%s", c, out)
	}
	return b.String()
}

// TestReset checks that a reset leaves nothing on the host, and hands its address space over to a peer.
func TestReset(t *testing.T) {
	netlab.Require(t, "root", "nft")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	state := func() string { return stateOf(hs[1]) }
	clean := state()
	launchMesh(t, hs)
	attachWorkload(t, hs[1], "b")
	if state() == clean {
		t.Fatal("a running router does not change the state that this test compares")
	}

	configureForReset(t, hs[1])
	resetListsDeleted(t, hs[1], "reset")
	if left := state(); left != clean {
		t.Errorf("reset left something:\n%s\nbefore launch it was:\n%s", left, clean)
	}
	r, err := reportOf(hs[0])
	if err != nil {
		t.Fatal(err)
	}
	if len(r.IPAM.Owners) != 1 || r.IPAM.Owners[0].Nickname != "host1" {
		t.Errorf("the space was not handed over: %+v", r.IPAM.Owners)
	}

	// Without a router, reset starts one to leave the mesh.
	rejoin := func() {
		t.Helper()
		join(t, hs[1], do(t, hs[0], "token"), hs[0].Addr().String())
		do(t, hs[1], "prime")
	}
	leavesNothing := func(args ...string) {
		t.Helper()
		do(t, hs[1], args...)
		nothingRuns(t, hs[1])
		if left := state(); left != clean {
			t.Errorf("%v left something:\n%s\nbefore launch it was:\n%s", args, left, clean)
		}
	}

	for _, args := range [][]string{{"reset"}, {"reset", "--force"}} {
		rejoin()
		killed(t, routerPID(t, hs[1]))
		refused(t, hs[1], []string{"reset", "--no-start"}, "no router is running")
		leavesNothing(args...)
		says(t, hs[0], 10*time.Second, []string{"status", "ipam"}, "1048576 IPs (100.0% of total)", "(host1)")
		if peers := do(t, hs[0], "status", "ipam"); strings.Contains(peers, "host2") {
			t.Errorf("after %v, the host is still a member:\n%s", args, peers)
		}
	}

	// If no peer answers, a stopped host stays stopped, until the reset is forced.
	rejoin()
	configureForReset(t, hs[1])
	do(t, hs[1], "stop")
	do(t, hs[0], "stop")
	refused(t, hs[1], []string{"reset"}, "address space", "weft reset --force")
	nothingRuns(t, hs[1])
	resetListsDeleted(t, hs[1], "reset --force --no-start")
	leavesNothing("reset", "--force", "--no-start")
}

// configureForReset gives a host one of each thing that a reset lists.
func configureForReset(t *testing.T, h *netlab.Host) {
	t.Helper()
	said(t, h, `[ -e /run/netns/named ] || ip netns add named
		weft attach netns:/run/netns/named
		weft dns-add netns:/run/netns/named -h web.weft.local
		weft dns-add 192.0.2.7 -h printer.weft.local
		weft expose --publish 8053:web:53/udp --import db:5432:192.0.2.8:5432
		weft expose --route 198.51.100.0/24 --network weft
		weft expose --route 0.0.0.0/0 --network weft
		weft client add laptop`)
}

// resetListsDeleted runs a reset, which must list on stderr what configureForReset has added.
func resetListsDeleted(t *testing.T, h *netlab.Host, command string) {
	t.Helper()
	stdout, stderr, err := script(h, "weft "+command)
	if err != nil || stdout != "" {
		t.Fatalf("weft %s: %v\n%s%s", command, err, stdout, stderr)
	}
	if err := hasParts(stderr,
		"deleted these ports: 8053/udp to web:53, db:5432 to 192.0.2.8:5432\n",
		"deleted these WireGuard clients: laptop\n",
		"deleted these routes: 198.51.100.0/24, 0.0.0.0/0\n",
		"deleted these names: printer.weft.local. 192.0.2.7\n",
		"deleted these names of workloads: ",
		"web.weft.local. on netns:/run/netns/named\n",
	); err != nil {
		t.Errorf("weft %s: %v", command, err)
	}
}

// killed kills a process, and waits until it has exited and its sockets are closed.
func killed(t *testing.T, pid int) {
	t.Helper()
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, "the killed process exits", func() error {
		// A zombie has no executable.
		if exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)); err == nil {
			return errText(exe)
		}
		return nil
	})
}

// A reset is refused if no peer can take over the address space, and then changes nothing on this host or on the
// others.
func TestResetRefused(t *testing.T) {
	netlab.Require(t, "root", "nft", "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	clean := stateOf(hs[1])
	launchMesh(t, hs)
	a, b, c := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b"), attachWorkload(t, hs[1], "c")
	waitPeers(t, hs...)
	crosses(t, a, b, 5*time.Second)

	cut := func() {
		t.Helper()
		if err := lab.Cut(hs[0], hs[1]); err != nil {
			t.Fatal(err)
		}
	}
	owners := func(h *netlab.Host) string {
		t.Helper()
		r, err := reportOf(h)
		if err != nil {
			t.Fatal(err)
		}
		var each []string
		for _, o := range r.IPAM.Owners {
			each = append(each, fmt.Sprintf("%s %.2f", o.Nickname, o.Percent))
		}
		slices.Sort(each)
		return strings.Join(each, ", ")
	}

	awaitSpace(t, keeperShare, hs[1])
	before := do(t, hs[1], "ps")
	shares := owners(hs[1])

	cut()
	refused(t, hs[1], []string{"reset"}, "address space", "weft reset --force")
	if now := do(t, hs[1], "ps"); now != before {
		t.Errorf("weft ps after a refused reset:\n%s\nbefore:\n%s", now, before)
	}
	if now := owners(hs[1]); now != shares {
		t.Errorf("owners after a refused reset: %s, before: %s", now, shares)
	}
	b.eventuallyPings(t, c.addr, 1)
	resolves(t, hs[1], 2*time.Second, "c.weft.local", c.addr)
	// The host still allocates addresses.
	d := attachWorkload(t, hs[1], "d")
	if slices.Contains([]string{a.addr, b.addr, c.addr}, d.addr) {
		t.Errorf("%s was allocated twice", d.addr)
	}

	if err := lab.Heal(hs[0], hs[1]); err != nil {
		t.Fatal(err)
	}
	crosses(t, a, b, 20*time.Second)
	crosses(t, d, a, 20*time.Second)
	resolves(t, hs[0], 20*time.Second, "d.weft.local", d.addr)
	if now := owners(hs[0]); now != shares {
		t.Errorf("owners on the other host after a refused reset: %s, before: %s", now, shares)
	}

	cut()
	refused(t, hs[1], []string{"reset"}, "address space")
	do(t, hs[1], "reset", "--force")
	if left := stateOf(hs[1]); left != clean {
		t.Errorf("reset --force left something:\n%s\nbefore launch it was:\n%s", left, clean)
	}
}

// A reset does not delete unrelated files in weft's directories.
func TestResetKeepsUnrelatedFiles(t *testing.T) {
	lab := newLab(t)
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	dirs := []string{"--state-dir", "/var/lib/state", "--run-dir", "/run/run"}
	run := func(verb string, args ...string) {
		t.Helper()
		do(t, h, append(append([]string{verb}, dirs...), args...)...)
	}
	list := func() string {
		t.Helper()
		out, stderr, err := h.Run("sh", "-c", "find /var/lib/state /run/run ! -type d | LC_ALL=C sort | xargs -r grep -H .")
		if err != nil && !strings.Contains(stderr, "grep") {
			t.Fatalf("list the files: %v\n%s", err, stderr)
		}
		return out
	}

	const foreign = "/run/run/notes:mine\n/run/run/notes.d/keep:mine\n/var/lib/state/notes:mine\n/var/lib/state/notes.d/keep:mine\n"
	if _, stderr, err := h.Run("sh", "-c", "for d in /var/lib/state /run/run; do mkdir -p $d/notes.d && echo mine >$d/notes && echo mine >$d/notes.d/keep; done"); err != nil {
		t.Fatal(stderr)
	}

	for _, how := range []string{"reset", "reset --force without a router"} {
		run("launch")
		out, _, err := h.Run("ls", "/var/lib/state/state.db", "/run/run/weft.lock", "/run/run/weft.sock")
		if err != nil {
			t.Fatalf("weft does not use the configured directories: %s", out)
		}
		if how == "reset" {
			run("reset")
		} else {
			b, err := h.ReadFile("/run/run/weft.lock")
			if err != nil {
				t.Fatal(err)
			}
			var pid int
			if _, err := fmt.Sscan(string(b), &pid); err != nil {
				t.Fatal(err)
			}
			killed(t, pid)
			run("reset", "--force")
		}
		if left := list(); left != foreign {
			t.Errorf("%s left\n%swant\n%s", how, left, foreign)
		}
		nothingRuns(t, h)
	}
}

// TestResetWithStaleState checks that a host whose state may be stale does not hand over address space, which might
// already belong to another host. The reset requires confirmation from a peer. A forced reset proceeds without a
// handover.
func TestResetWithStaleState(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	unproven := func() {
		t.Helper()
		awaitWrites(t, hs...)
		killRouter(t, hs[0])
		killRouter(t, hs[1])
		// A reboot removes the mark too.
		if _, stderr, err := hs[1].Run("rm", "/run/weft/mark"); err != nil {
			t.Fatal(stderr)
		}
		do(t, hs[1], "launch")
		refused(t, hs[1], []string{"reset"}, "this host's state may be stale", "make another host of the mesh reachable", "weft reset --force")
	}

	unproven()
	do(t, hs[0], "launch")
	do(t, hs[0], "prime")
	waitPeers(t, hs...)
	// The host has synced with the other host, or does so now.
	out, stderr, err := hs[1].Run(weft, "reset")
	if err != nil || strings.Contains(stderr, "warning") {
		t.Fatalf("reset with a reachable peer: %v\n%s%s", err, out, stderr)
	}
	says(t, hs[0], 10*time.Second, []string{"status", "ipam"}, "1048576 IPs (100.0% of total)")

	join(t, hs[1], do(t, hs[0], "token"), hs[0].Addr().String())
	unproven()
	if out, stderr, err = hs[1].Run(weft, "reset", "--force"); err != nil || !strings.Contains(stderr, "weft: warning: this host's state may be stale, so it has handed no address space over; run `weft rmpeer ") {
		t.Fatalf("weft reset --force: %v; want success with a warning about stale state\n%s%s", err, out, stderr)
	}

	do(t, hs[0], "launch")
	do(t, hs[0], "prime", "--alone")
	says(t, hs[0], 30*time.Second, []string{"status", "ipam"}, "host2)", "- unreachable!")
	_, id, _ := strings.Cut(stderr, "`weft rmpeer ")
	id, _, _ = strings.Cut(id, "`")
	// One of two hosts is not a quorum.
	do(t, hs[0], "rmpeer", "--force", id)
	says(t, hs[0], 10*time.Second, []string{"status", "ipam"}, "1048576 IPs (100.0% of total)")

	// The only host of a mesh needs no confirmation, once it has run long enough for any peer to have dialled it.
	h := newHosts(t, lab, netlab.HostOptions{}, "lone")[0]
	do(t, h, "launch")
	killRouter(t, h)
	if _, stderr, err := h.Run("rm", "/run/weft/mark"); err != nil {
		t.Fatal(stderr)
	}
	do(t, h, "launch")
	do(t, h, "reset")
}
