package integration

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestAdoptsContainers deletes or corrupts a host's state file while a container keeps running. The router must adopt
// the addresses that the container actually has.
//
//weft:stage any-docker
func TestAdoptsContainers(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox")
	lab := newLab(t)
	hs := []*netlab.Host{newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1")[0], newHosts(t, lab, netlab.HostOptions{}, "host2")[0]}
	h := hs[0]
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	launchMesh(t, hs)
	waitPeers(t, hs...)

	web := runContainer(t, h, "web")
	other := attachWorkload(t, hs[1], "other")
	other.eventuallyPings(t, web.addr, 2)
	hasNetwork(t, h)
	shop := onNetwork(t, h, "shop", "--network-alias", "store")
	token := do(t, h, "token")
	before := do(t, h, "ps", "web")

	leavesBroken(h, "mesh", "the state file was damaged")
	for _, tc := range []struct {
		name string
		harm func(state []byte) []byte // nil: the file is removed
		says []string
		late bool // Docker responds only after the router has started
	}{
		{"a lost file", nil, nil, false},
		{"docker hangs", nil, nil, true},
		{"a flipped bit", func(b []byte) []byte {
			// Corrupt every copy of one value, because some copies are in free pages.
			out := bytes.ReplaceAll(b, []byte("web.weft.local"), []byte("veb.weft.local"))
			if bytes.Equal(out, b) {
				t.Fatal("the state file does not contain the name")
			}
			return out
		}, []string{"the state file was damaged", "set aside"}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			const adopted = "the addresses of a running container differ from the state file"
			times := strings.Count(routerLog(t, h), adopted)

			killRouter(t, h)
			if tc.harm == nil {
				if out, stderr, err := h.Run("rm", stateFile); err != nil {
					t.Fatalf("remove the state file: %v\n%s%s", err, out, stderr)
				}
			} else {
				b, err := h.ReadFile(stateFile)
				if err != nil {
					t.Fatal(err)
				}
				if err := h.WriteFile(stateFile, tc.harm(b), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			if tc.late {
				if err := h.SignalDocker(syscall.SIGSTOP); err != nil {
					t.Fatal(err)
				}
			}
			join(t, h, token, hs[1].Addr().String())
			// The kernel still has web's address, so it must not be reallocated.
			if tc.late {
				if late := attachWorkload(t, h, "late"); late.addr == web.addr {
					t.Errorf("another workload was allocated %s", late.addr)
				}
				if err := h.SignalDocker(syscall.SIGCONT); err != nil {
					t.Fatal(err)
				}
			}

			do(t, h, "prime")
			waitPeers(t, hs...)
			eventually(t, 20*time.Second, "the container keeps its addresses", func() error {
				if after := do(t, h, "ps", "web"); after != before {
					return errText("weft ps before:\n" + before + "after:\n" + after)
				}
				return nil
			})
			if log := routerLog(t, h); strings.Count(log, adopted) == times {
				t.Errorf("the router did not log the adoption:\n%s", tail(log, 3000))
			}
			if len(tc.says) > 0 {
				says(t, h, 10*time.Second, []string{"status"}, tc.says...)
			}
			other.eventuallyPings(t, web.addr, 2)

			// Docker still knows the aliases of a container on a weft network, which also keeps its DNS.
			resolves(t, hs[1], 20*time.Second, "store.weft.local", shop.addr)
			eventually(t, 20*time.Second, "shop resolves a name of the other host", func() error {
				_, err := shop.exec("nslookup", "-type=a", "other")
				return err
			})

			// No other workload can claim the address, on either host.
			for _, x := range hs {
				w, err := x.Workload("rival" + strings.ReplaceAll(tc.name, " ", ""))
				if err != nil {
					t.Fatal(err)
				}
				refused(t, x, []string{"attach", "ip:" + web.addr + "/12", "netns:" + w.NetNSPath()}, web.addr)
			}
		})
	}

	docker(t, h, "restart", "shop")
	if out, err := shop.exec("ip", "-4", "-o", "addr", "show", "ethwe"); err != nil || strings.Count(out, " inet ") != 1 {
		t.Errorf("after a restart, shop must have one address: %v\n%s", err, out)
	}
}

// TestStaleStateWhileDockerIsUnresponsive restores a stale backup of the state file. Since the backup, one address
// has moved to another container and one container has gained a second address. Docker responds only after the router
// has started. Containers must keep their actual addresses, and no address may be allocated twice.
//
//weft:stage any-docker
func TestStaleStateWhileDockerIsUnresponsive(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox")
	lab := newLab(t)
	hs := []*netlab.Host{newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1")[0], newHosts(t, lab, netlab.HostOptions{}, "host2")[0]}
	h := hs[0]
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	launchMesh(t, hs)
	waitPeers(t, hs...)
	c1, c3 := runContainer(t, h, "c1"), runContainer(t, h, "c3")
	if out, err := h.Docker("run", "-d", "--stop-timeout", "1", "--name", "c2", "busybox", "sleep", "1000"); err != nil {
		t.Fatalf("docker run c2: %v\n%s", err, out)
	}

	old, err := h.ReadFile(stateFile)
	if err != nil {
		t.Fatal(err)
	}
	do(t, h, "detach", "c1")
	do(t, h, "attach", "ip:"+c1.addr+"/12", "c2")
	second := do(t, h, "attach", "net:10.33.0.0/16", "c3")

	has := func(container string, want ...string) {
		t.Helper()
		out, err := h.Docker("exec", container, "ip", "-4", "-o", "addr", "show", "dev", "ethwe")
		if err != nil && len(want) > 0 {
			t.Fatalf("list the addresses of %s: %v\n%s", container, err, out)
		}
		var got []string
		for f := range strings.FieldsSeq(out) {
			if p, err := netip.ParsePrefix(f); err == nil {
				got = append(got, p.Addr().String())
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s has %v, want %v", container, got, want)
		}
	}

	ps := do(t, h, "ps")
	killRouter(t, h)
	if err := h.WriteFile(stateFile, old, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := h.SignalDocker(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	do(t, h, "launch", "--resume")
	do(t, h, "prime")

	rival, err := h.Workload("rival")
	if err != nil {
		t.Fatal(err)
	}
	if got := do(t, h, "attach", "net:10.33.0.0/16", "netns:"+rival.NetNSPath()); got == second {
		t.Errorf("another workload was allocated %s, which belongs to c3", got)
	}
	do(t, h, "detach", "net:10.33.0.0/16", "netns:"+rival.NetNSPath())

	if err := h.SignalDocker(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, "the output of weft ps is unchanged", func() error {
		if now := do(t, h, "ps"); now != ps {
			return errText("before:\n" + ps + "after:\n" + now)
		}
		return nil
	})

	if got := do(t, h, "attach", "c1"); got == c1.addr {
		t.Errorf("c1 was allocated %s, which belongs to c2", got)
	}
	has("c2", c1.addr)
	has("c3", c3.addr, second)
	other := attachWorkload(t, hs[1], "other")
	other.eventuallyPings(t, c1.addr, 2)
	if out, stderr, err := h.Run(weft, "dns-lookup", "c2"); err != nil || strings.TrimSpace(out) != c1.addr {
		t.Errorf("weft dns-lookup c2 = %q, %q, %v; want %s", out, stderr, err, c1.addr)
	}
}
