package integration

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

const password = "four random words together"

func TestJoinByPassword(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	for i, h := range hs {
		if err := h.WriteFile("/run/password", []byte(password+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		args := []string{"launch", "--password-file", "/run/password"}
		if i > 0 {
			args = append(args, "host1") // by name, from /etc/hosts
		}
		do(t, h, args...)
	}
	do(t, hs[1], "prime")

	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	resolves(t, hs[1], 5*time.Second, "a.weft.local", a.addr)
	b.eventuallyPings(t, "a.weft.local", 2)
	a.eventuallyPings(t, b.addr, 2)
}

func TestWrongSecret(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	do(t, hs[0], "launch")
	if err := hs[1].WriteFile("/run/password", []byte(password), 0o600); err != nil {
		t.Fatal(err)
	}

	refused(t, hs[1], []string{"launch", "--password-file", "/run/password", hs[0].Addr().String()}, "wrong secret")
	// The launch failed completely: nothing is running, and another secret can be tried.
	refused(t, hs[1], []string{"status"}, "not running")
	eventually(t, 5*time.Second, "the other host logs the wrong secret too", func() error {
		b, err := hs[0].ReadFile("/run/weft/router.log")
		if err == nil && !strings.Contains(string(b), "wrong secret") {
			err = fmt.Errorf("the log does not mention it: %s", b)
		}
		return err
	})

	join(t, hs[1], do(t, hs[0], "token"), hs[0].Addr().String())
	waitPeers(t, hs...)
}

func TestJoiningNeedsASecret(t *testing.T) {
	lab := newLab(t)
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	refused(t, h, []string{"launch", "host2"}, "requires its secret")
	if err := h.WriteFile("/run/password", []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, h, []string{"launch", "--password-file", "/run/password"}, "password")
	if err := h.WriteFile("/run/token", []byte("weft1-nonsense"), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, h, []string{"launch", "--token-file", "/run/token"}, "token")
}

// A launch that lists other hosts as peers does not create a mesh. It waits, and reports which peers it is waiting
// for.
func TestTargetsThatComeUpLater(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	for _, h := range hs {
		if err := h.WriteFile("/run/password", []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	launch := func(h *netlab.Host, peers ...string) string {
		_, stderr, err := h.Run(append([]string{weft, "launch", "--password-file", "/run/password"}, peers...)...)
		if err != nil {
			t.Fatalf("%s: %v\n%s", h.Name(), err, stderr)
		}
		return stderr
	}

	out := launch(hs[2], "host1", "host2")
	for _, want := range []string{"host1:6783", "host2:6783", "waiting"} {
		if !strings.Contains(out, want) {
			t.Errorf("launch does not mention %s:\n%s", want, out)
		}
	}
	// The targets are listed as they were given.
	if status := do(t, hs[2], "status", "targets"); status != "host1\nhost2" {
		t.Errorf("weft status targets on a waiting host:\n%s", status)
	}
	if status := do(t, hs[2], "status", "connections"); !strings.Contains(status, "-> host1:6783") || !strings.Contains(status, "nothing listens there") {
		t.Errorf("weft status connections on a waiting host:\n%s", status)
	}

	launch(hs[1], "host1", "host3")
	if r, err := reportOf(hs[1]); err != nil || len(r.IPAM.Owners) != 0 {
		t.Errorf("a launch with peers created a mesh: %+v %v", r.IPAM, err)
	}

	launch(hs[0])
	waitPeers(t, hs...)
	ids := map[string]bool{}
	for _, h := range hs {
		do(t, h, "prime")
		r, err := reportOf(h)
		if err != nil {
			t.Fatal(err)
		}
		ids[r.Router.Mesh] = true
	}
	if len(ids) != 1 {
		t.Errorf("the hosts are in meshes %v", ids)
	}

	a, c := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[2], "c")
	a.eventuallyPings(t, c.addr, 2)
}

func TestUnreachableTarget(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	do(t, hs[0], "launch")
	if err := hs[1].WriteFile("/run/token", []byte(do(t, hs[0], "token")), 0o600); err != nil {
		t.Fatal(err)
	}

	if err := lab.Cut(hs[0], hs[1]); err != nil {
		t.Fatal(err)
	}
	_, stderr, err := hs[1].Run(weft, "launch", "--token-file", "/run/token", hs[0].Addr().String())
	if err != nil || !strings.Contains(stderr, "waiting for "+hs[0].Addr().String()) {
		t.Errorf("weft launch: %v; want success, and a note that it waits for the target:\n%s", err, stderr)
	}

	if err := lab.Heal(hs[0], hs[1]); err != nil {
		t.Fatal(err)
	}
	waitPeers(t, hs...)

	do(t, hs[1], "connect", "192.168.48.99")
	eventually(t, 20*time.Second, "the status reports the unreachable target", func() error {
		if out := do(t, hs[1], "status", "connections"); !strings.Contains(out, "-> 192.168.48.99:6783") || !strings.Contains(out, "no route") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})

	do(t, hs[1], "forget", "192.168.48.99")
	if out := do(t, hs[1], "status", "targets"); strings.Contains(out, "192.168.48.99") {
		t.Errorf("a forgotten target is still there:\n%s", out)
	}
}

// Two separately created meshes refuse to merge. The notice names both hosts and explains how to resolve the
// conflict.
func TestConnectRefusesAnotherMesh(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	for _, h := range hs {
		if err := h.WriteFile("/run/password", []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
		do(t, h, "launch", "--password-file", "/run/password")
	}
	// Without an address in use, the host would abandon its own mesh.
	attachWorkload(t, hs[1], "w")

	do(t, hs[1], "connect", "host1")
	for i, h := range hs {
		eventually(t, 10*time.Second, h.Name()+" reports why it refuses the other mesh", func() error {
			r, err := reportOf(h)
			if err != nil {
				return err
			}
			said := strings.Join(r.Router.Notices, "\n")
			for _, want := range []string{"(host1)", "(host2)", "weft reset"} {
				if !strings.Contains(said, want) {
					return fmt.Errorf("%q is missing in notices %q", want, said)
				}
			}
			return nil
		})
		if i == 1 {
			if out := do(t, h, "status"); !strings.Contains(out, "weft reset") {
				t.Errorf("weft status does not show it:\n%s", out)
			}
		}
	}

	// Follow the advice in the notice.
	do(t, hs[1], "reset")
	do(t, hs[1], "launch", "--password-file", "/run/password", "host1")
	waitPeers(t, hs...)

	// Launching with another mesh's secret does not move a host to that mesh.
	do(t, hs[1], "stop")
	other := newHosts(t, lab, netlab.HostOptions{}, "host3")[0]
	do(t, other, "launch")
	if err := hs[1].WriteFile("/run/token", []byte(do(t, other, "token")), 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, hs[1], []string{"launch", "--token-file", "/run/token", "host3"}, "belongs to mesh", "weft reset")
	if _, said, err := hs[1].Run(weft, "launch", "host3"); err != nil || !strings.Contains(said, "to move this host to another mesh, run `weft reset`") {
		t.Errorf("launch with a host of another mesh: %v\n%s", err, said)
	}
	do(t, hs[1], "reset")
	do(t, hs[1], "launch", "--token-file", "/run/token", "host3")
	waitPeers(t, hs[1], other)
}

// A cloned machine has the same identity as the original. The clone is refused with a hint, and the original is
// unaffected.
func TestClonedIdentity(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox", "dig")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "copy")
	launchMesh(t, hs[:2])
	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 1)

	for _, f := range []string{"identity", "token", "state.db"} {
		data, err := hs[1].ReadFile("/var/lib/weft/" + f)
		if err != nil {
			t.Fatal(err)
		}
		if err := hs[2].WriteFile("/var/lib/weft/"+f, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	advice := refused(t, hs[2], []string{"launch", hs[0].Addr().String()}, "identity", "weft reset --force")
	eventually(t, 10*time.Second, "the contacted host reports the clone too", func() error {
		r, err := reportOf(hs[0])
		if err == nil && !strings.Contains(strings.Join(r.Router.Notices, "\n"), "identity") {
			err = fmt.Errorf("notices %q", r.Router.Notices)
		}
		return err
	})
	a.losesNoPing(t, b.addr, 3)
	resolves(t, hs[0], 10*time.Second, "b.weft.local", b.addr)

	// The original is not mistaken for the clone, and keeps working.
	if r, err := reportOf(hs[1]); err != nil || len(r.Router.Notices) > 0 {
		t.Errorf("notices of the original: %q (%v)", r.Router.Notices, err)
	}
	late := attachWorkload(t, hs[1], "late")
	resolves(t, hs[0], 10*time.Second, "late.weft.local", late.addr)
	late.eventuallyPings(t, a.addr, 3)

	// Follow the hint.
	runHint(t, hs[2], commandIn(advice, "weft stop"))
	join(t, hs[2], do(t, hs[0], "token"), hs[0].Addr().String())
	waitPeers(t, hs...)
	a.eventuallyPings(t, b.addr, 3)
}

// expectNoWarning checks that status shows a mesh of the given size in which all is well. The web UI takes its warnings
// from the same connections and notices.
func expectNoWarning(t *testing.T, h *netlab.Host, size int) {
	t.Helper()
	connections := fmt.Sprintf("Connections: %d (%[1]d established)", size-1)
	peers := fmt.Sprintf("Peers: %d (", size)
	eventually(t, 30*time.Second, h.Name()+" shows no warning", func() error {
		status := do(t, h, "status")
		warns := regexp.MustCompile(`(Notice|Waiting|Unreachable|Conflict):`).MatchString(status)
		if warns || !strings.Contains(status, connections) || !strings.Contains(status, peers) {
			return errText(status)
		}
		return nil
	})
}

// A host that was removed no longer counts, and a launch that still lists it can be repeated.
func TestRepeatedLaunchAfterRemoval(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	for _, h := range hs {
		do(t, h, "prime")
	}
	do(t, hs[0], "connect", "host2", "host3")

	do(t, hs[2], "stop")
	eventually(t, 30*time.Second, "the log names the host that cannot be dialed", func() error {
		log := do(t, hs[0], "logs")
		if !regexp.MustCompile(`level=INFO msg="cannot connect to a peer.* nickname=host3`).MatchString(log) {
			return errText(log)
		}
		return nil
	})

	eventually(t, 30*time.Second, "host3 is removed", func() error {
		_, stderr, err := hs[0].Run(weft, "rmpeer", "--force", "host3")
		if err != nil {
			return errText(stderr)
		}
		return nil
	})
	expectNoWarning(t, hs[0], 2)
	do(t, hs[0], "launch", "host2", "host3")
	healthy(t, hs[0])
}

// Running the same launch command on all hosts concurrently produces a single mesh, whatever their state. This holds
// even if the first host resolves its own name to 127.0.1.1, as Debian configures it, and after that host loses its
// disk.
func TestSameCommandLineEverywhere(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launch := func(hs ...*netlab.Host) {
		t.Helper()
		var wg sync.WaitGroup
		for _, h := range hs {
			wg.Go(func() {
				if _, stderr, err := h.Run(weft, "launch", "--password-file", "/run/password", "host1", "host2", "host3"); err != nil {
					t.Errorf("%s: %v\n%s", h.Name(), err, stderr)
				}
			})
		}
		wg.Wait()
	}
	founded := func() string {
		t.Helper()
		by := map[string]bool{}
		for _, h := range hs {
			do(t, h, "prime")
			r, err := reportOf(h)
			if err != nil {
				t.Fatal(err)
			}
			by[r.Router.Founded] = true
		}
		if len(by) != 1 {
			t.Fatalf("the hosts disagree about the bootstrap host: %v", by)
		}
		return slices.Collect(maps.Keys(by))[0]
	}

	for _, h := range hs {
		if err := h.WriteFile("/run/password", []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	own := "sed 's/^.*host1$/127.0.1.1 host1/' /etc/hosts >/run/hosts && grep -q 127.0.1.1 /run/hosts && mount --bind /run/hosts /etc/hosts"
	if _, stderr, err := hs[0].Run("sh", "-c", own); err != nil {
		t.Fatal(stderr)
	}

	launch(hs...)
	waitPeers(t, hs...)
	first := founded()
	if !strings.Contains(first, "(host1)") {
		t.Errorf("the bootstrap host is %s", first)
	}
	for _, h := range hs {
		healthy(t, h)
		expectNoWarning(t, h, 3)
	}

	// The reset discards all of the host's state.
	do(t, hs[0], "reset", "--force")
	launch(hs[0])
	eventually(t, 30*time.Second, "host1 is in the mesh again", func() error {
		if r, err := reportOf(hs[0]); err != nil || (r.Router.Founded != first && !strings.HasPrefix(first, r.Router.Founded)) || r.Router.Founded == "" {
			return fmt.Errorf("the bootstrap host is %q, %v", r.Router.Founded, err)
		}
		return nil
	})
}

// A token also lists other members, so it works while the host that printed it is offline. A host that created a mesh
// by mistake, and is its only member, can be reset without --force.
func TestJoinWhileTokenIssuerIsOffline(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	do(t, hs[0], "launch")
	join(t, hs[1], do(t, hs[0], "token"), hs[0].Addr().String())
	waitPeers(t, hs[:2]...)
	token := do(t, hs[0], "token")
	do(t, hs[0], "stop")

	do(t, hs[2], "launch")
	do(t, hs[2], "stop")
	refused(t, hs[2], []string{"launch", token}, "this host belongs to mesh", "weft reset")
	do(t, hs[2], "reset")
	do(t, hs[2], "launch", token)
	waitPeers(t, hs[1:]...)
}
