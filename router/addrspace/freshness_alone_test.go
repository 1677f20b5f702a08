package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/fakecore"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/statefile"
)

// switchedOffPair returns the second host of a mesh whose two hosts are off. Its next start has no network.
func switchedOffPair(t *testing.T) *testHost {
	f := newFleet(t)
	m := f.join(0)
	f.until("both vote", func() bool { return m.voters() == 2 })
	f.first.kill()
	f.powerOff(m)
	m.host.network = nil
	return m.host
}

func (sp *testSpace) primes() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return sp.Prime(ctx) == nil
}

func TestRebootedHostOnlyAllocates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := switchedOffPair(t)
		sp := host.start()
		sp.look()
		defer sp.awaitsConfirmation()()

		time.Sleep(peerWait - 2*time.Second)
		if _, _, err := sp.tryAllocate("c", netip.Prefix{}); !errors.Is(err, ipam.ErrMayBeStale) || sp.primes() {
			t.Errorf("it does not wait for its peer at first: %v", err)
		}

		if _, err := sp.startWorkload("c", ipam.AddrArg{Kind: ipam.ArgDefault}); err != nil || !sp.primes() {
			t.Fatalf("it keeps waiting: %v", err)
		}
		if notice := (&member{testSpace: sp}).notice(report.NoticeStateStale); !strings.Contains(notice, "its own space") {
			t.Errorf("the notice is %q", notice)
		}

		_, err := sp.startWorkload("static", ipam.AddrArg{Kind: ipam.ArgIP, Prefix: pfx("10.32.0.9/12")})
		if text := api.Describe(err); !strings.Contains(text, "weft prime --alone && weft rmpeer --force ") {
			t.Errorf("a claim of the absent host's address: %s", text)
		}

		_, removal := sp.RemovePeer(t.Context(), host.genesis.Creator.String(), true)
		for what, err := range map[string]error{"grant": grantRefusal(sp), "take": sp.checkMayAccept(), "rmpeer": removal} {
			if !errors.Is(err, ipam.ErrMayBeStale) {
				t.Errorf("%s returned %v, want ErrMayBeStale", what, err)
			}
		}
		if _, err := os.Stat(filepath.Join(host.runDir, statefile.MarkName)); err == nil {
			t.Error("the next router would trust the state")
		}
	})
}

// The wait is not repeated when the router restarts, but the state is still unconfirmed.
func TestRebootedHostWaitsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := switchedOffPair(t)
		sp := h.start()
		restartsAfter := func(d time.Duration) {
			end := sp.awaitsConfirmation()
			time.Sleep(d)
			synctest.Wait()
			end()
			sp = h.restart(sp, func() {})
			sp.look()
		}

		for range 2 {
			restartsAfter(peerWait - time.Second)
			if sp.CheckConfirmed() == nil {
				t.Error("an incomplete wait counts")
			}
		}

		for _, d := range []time.Duration{peerWait + pollInterval, time.Second} {
			restartsAfter(d)
			if _, _, err := sp.tryAllocate("c", netip.Prefix{}); err != nil || sp.CheckConfirmed() != nil {
				t.Errorf("it waits again: %v, %v", err, sp.CheckConfirmed())
			}
			if err := grantRefusal(sp); !errors.Is(err, ipam.ErrMayBeStale) {
				t.Errorf("a grant returned %v, want ErrMayBeStale", err)
			}
		}
	})
}

// These are the exceptions that docs/backup.md lists.
func TestRebootedHostKeepsWaiting(t *testing.T) {
	const primeAlone = "weft prime --alone"
	path := func(h *testHost) string { return filepath.Join(h.stateDir, statefile.Name) }
	notices := func(code mesh.NoticeCode) func(*testSpace) {
		return func(sp *testSpace) { sp.mesh.State().Notices = []mesh.Notice{{Code: code}} }
	}

	for name, tc := range map[string]struct {
		before         func(*testHost) error // while the host is off
		after          func(*testSpace)
		cause, command string
	}{
		"a peer in gossip": {
			after: func(sp *testSpace) {
				for i := range sp.mesh.State().Hosts {
					sp.mesh.State().Hosts[i].Liveness = mesh.Alive
				}
			},
			cause:   "its router has not confirmed",
			command: primeAlone,
		},
		"a peer in the tunnel": {
			after: func(sp *testSpace) {
				sp.opts.Tunnels = fakecore.Tunnels{ReceivedAgo: time.Second}
			},
			cause:   "its router has not confirmed",
			command: primeAlone,
		},
		"ephemeral": {
			after:   func(sp *testSpace) { sp.opts.Ephemeral = true },
			cause:   "ephemeral",
			command: primeAlone,
		},
		"an older state file": {
			before: func(h *testHost) error {
				restore := h.copyState()
				sp := h.start()
				sp.ConfirmAlone()
				defer h.reboot()
				return h.restart(sp, restore).file.Close()
			},
			cause:   "older copy",
			command: primeAlone,
		},
		"a damaged page": {
			before: func(h *testHost) error {
				content, err := os.ReadFile(path(h))
				if err != nil {
					return err
				}
				content[os.Getpagesize()+20] ^= 1
				return os.WriteFile(path(h), content, 0o600)
			},
			cause:   "damaged",
			command: primeAlone,
		},
		"a lost state file": {
			before: func(h *testHost) error {
				h.genesis = mesh.Genesis{}
				return os.Remove(path(h))
			},
			cause:   "lost its state file",
			command: "weft reset --force",
		},
		"a missing grant": {
			after: func(sp *testSpace) {
				sp.freshness.lastGrant = ipam.Grant{Prefix: partOfIt, From: ipam.HostID(sp.opts.ID), To: ipam.HostID{9}, Version: 9}
			},
			cause:   "lacks the last grant",
			command: primeAlone,
		},
		"a partly recovered oplog": {
			after:   func(sp *testSpace) { sp.mesh.State().OwnLogIncomplete = true },
			cause:   "part of its oplog",
			command: primeAlone,
		},
		"cloned": {
			after:   func(sp *testSpace) { sp.mesh.State().CloneWarning = "another host has this identity" },
			cause:   "cloned",
			command: "weft doctor",
		},
		"evicted":  {after: notices(mesh.NoticeRefusedByMember), cause: "evicted", command: "weft doctor"},
		"departed": {after: notices(mesh.NoticeDeparted), cause: "reset", command: "weft doctor"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := switchedOffPair(t)
				if tc.before != nil {
					if err := tc.before(h); err != nil {
						t.Fatal(err)
					}
				}
				sp := h.start()
				if tc.after != nil {
					tc.after(sp)
				}
				sp.look()
				defer sp.awaitsConfirmation()()

				_, err := sp.startWorkload("c", ipam.AddrArg{Kind: ipam.ArgDefault})
				if err == nil || sp.primes() || sp.Report().Status == "ready" {
					t.Fatalf("it does not wait: the error is %v, and the status %q", err, sp.Report().Status)
				}
				for _, text := range []string{api.Describe(err), sp.Report().Status} {
					if !strings.Contains(text, tc.cause) || !strings.Contains(text, tc.command) || strings.Contains(text, "rmpeer") {
						t.Errorf("%q: want %q and %q, and no advice to remove a host", text, tc.cause, tc.command)
					}
				}

				if tc.command != primeAlone {
					return
				}
				sp.ConfirmAlone()
				if _, err := sp.startWorkload("c", ipam.AddrArg{Kind: ipam.ArgDefault}); err != nil {
					t.Errorf("after %s: %v", primeAlone, err)
				}
			})
		})
	}
}

// A state that has the mesh's parameters but no members does not prove that this host is alone.
func TestUnsyncedHostIsNotSoleMember(t *testing.T) {
	for _, who := range []string{"joiner", "bootstrap host without its state"} {
		t.Run(who, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newBootstrapHost(t)
				f.targets = []string{"host2"}
				if who == "joiner" {
					f.genesis.Creator = peer.ID{9}
				}
				sp := f.restart(f.start(), func() {})
				defer sp.awaitsConfirmation()()

				time.Sleep(2 * inboundWait)
				if !sp.MayBeStale() {
					t.Error("it trusts its state")
				}
			})
		})
	}
}
