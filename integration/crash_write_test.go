package integration

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestCrashAtDiskWrites kills a router just before its nth disk write, for a range of n. It does so while containers
// are attached and detached, while another host requests address space, and during startup. No durable state changes
// between two writes, so these kills cover every crash point in between. Every reply that the router gave must still
// hold afterwards, and no address may be allocated twice.
func TestCrashAtDiskWrites(t *testing.T) {
	netlab.Require(t, "root", "strace")
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	h := hs[0]

	var all []*netlab.Workload
	holds := map[string]string{} // the address that attach returned, by container
	workload := func(h *netlab.Host, name string) (*netlab.Workload, string) {
		w, err := h.Workload(name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, w)
		return w, "netns:" + w.NetNSPath()
	}
	attach := func(h *netlab.Host, ns string, args ...string) {
		if out, _, err := h.Run(append([]string{weft, "attach"}, append(args, ns)...)...); err == nil {
			holds[ns] = strings.TrimSpace(out)
		}
	}

	const inject = "inject=pwrite64,fdatasync:signal=KILL:when=%d"
	kills := 0
	var left []string
	at := []int{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 15, 20}
	for range 5 {
		at = append(at, 1+rng.IntN(30))
	}

	for round, n := range at {
		pid := routerPID(t, h)
		tracer, err := h.Start(fmt.Sprintf("strace%d", round), "strace", "-f", "-e", "trace=pwrite64,fdatasync", "-e", fmt.Sprintf(inject, n), "-o", "/dev/null", "-p", fmt.Sprint(pid))
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, 10*time.Second, "strace is attached", func() error {
			if log := tracer.Log(); !strings.Contains(log, "attached") {
				return fmt.Errorf("%q", log)
			}
			return nil
		})

		_, one := workload(h, fmt.Sprintf("one%d", round))
		_, two := workload(hs[1], fmt.Sprintf("two%d", round))
		attach(h, one)
		// This subnet is in the first host's address space.
		asks, err := hs[1].Start(fmt.Sprintf("asks%d", round), weft, "attach", fmt.Sprintf("net:10.33.%d.0/24", round), two)
		if err != nil {
			t.Fatal(err)
		}
		// Leave one workload attached, and detach one.
		if len(left) > 1 {
			if _, _, err := h.Run(weft, "detach", left[0]); err == nil {
				delete(holds, left[0])
			} else {
				holds[left[0]] = "" // the outcome is unknown
			}
			left = left[1:]
		}
		left = append(left, one)
		_, three := workload(h, fmt.Sprintf("three%d", round))
		attach(h, three, fmt.Sprintf("ip:10.34.0.%d/24", round+1))

		if _, _, err := h.Run(weft, "status"); err != nil {
			kills++
		}
		// The router may have made fewer than n writes.
		_ = syscall.Kill(pid, syscall.SIGKILL)
		ended(t, "strace", tracer)

		// Kill the router again during startup.
		if round%3 == 2 {
			launcher, err := h.Start(fmt.Sprintf("start%d", round), "strace", "-f", "-e", "trace=pwrite64,fdatasync", "-e", fmt.Sprintf(inject, 1+rng.IntN(12)), "-o", "/dev/null", weft, "launch")
			if err != nil {
				t.Fatal(err)
			}
			eventually(t, 20*time.Second, "the router is killed or finishes starting", func() error {
				select {
				case <-launcher.Done():
					return nil
				default:
				}
				_, stderr, err := h.Run(weft, "status")
				if err != nil {
					return fmt.Errorf("%w: %s", err, stderr)
				}
				t.Logf("round %d: the router survived startup", round)
				return nil
			})

			eventually(t, 20*time.Second, "the router has exited", func() error {
				var pid int
				if b, err := h.ReadFile("/run/weft/weft.lock"); err == nil {
					// The router may not have written its PID yet.
					if _, err := fmt.Sscan(string(b), &pid); err == nil {
						_ = syscall.Kill(pid, syscall.SIGKILL)
					}
				}
				select {
				case <-launcher.Done():
					return nil
				default:
					return fmt.Errorf("process %d or its launcher is still running", pid)
				}
			})
		}

		eventually(t, 20*time.Second, "it can be launched", func() error {
			_, stderr, err := h.Run(weft, "launch")
			if err != nil {
				return fmt.Errorf("%w: %s", err, stderr)
			}
			return nil
		})
		do(t, h, "prime")
		ended(t, "the other host's attach", asks)
		holds[two] = lastLine(asks.Log())
		if !strings.HasPrefix(holds[two], fmt.Sprintf("10.33.%d.", round)) {
			t.Fatalf("round %d: the other host's attach: %s", round, asks.Log())
		}
		eventually(t, 10*time.Second, fmt.Sprintf("after a kill before write %d, the state matches the replies and no address is duplicated", n), func() error {
			return sameAsAnswered(hs, all, holds)
		})
	}

	if kills < len(at)/2 {
		t.Errorf("the router was killed at a write in only %d of %d rounds", kills, len(at))
	}
}

// nothing is the expected address of a container whose attach was refused.
const nothing = "nothing"

// sameAsAnswered checks that the containers' namespaces, `weft ps` and the replies of attach agree. A value in holds
// is an address, the constant nothing, or the empty string if the outcome is unknown. A missing entry also means
// unknown.
func sameAsAnswered(hs []*netlab.Host, all []*netlab.Workload, holds map[string]string) error {
	told := map[string]string{} // address by container
	for _, h := range hs {
		out, stderr, err := h.Run(weft, "ps")
		if err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		for line := range strings.Lines(out) {
			f := strings.Fields(line)
			if len(f) == 3 && strings.HasPrefix(f[0], "netns:") {
				p, err := netip.ParsePrefix(f[2])
				if err != nil {
					return err
				}
				told[f[0]] = p.Addr().String()
			}
		}
	}

	users := map[string]string{}
	for _, w := range all {
		ns := "netns:" + w.NetNSPath()
		out, stderr, err := w.Run("ip", "-4", "-o", "addr", "show", "scope", "global")
		if err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		has := ""
		if f := strings.Fields(out); len(f) > 3 {
			has, _, _ = strings.Cut(f[3], "/")
		}

		if has != told[ns] {
			return fmt.Errorf("%s has %q, but weft ps lists %q", ns, has, told[ns])
		}
		if want, answered := holds[ns]; answered && want != "" && want != has && (want != nothing || has != "") {
			return fmt.Errorf("%s has %q, but attach returned %q", ns, has, want)
		}
		if has != "" && users[has] != "" {
			return fmt.Errorf("%s is used by %s and by %s", has, users[has], ns)
		}
		users[has] = ns
	}
	return nil
}
