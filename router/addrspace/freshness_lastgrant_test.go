package addrspace

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/report"
	"weft/ipam"
	"weft/router/statefile"
)

// resume starts a stopped host again, and has it dial a peer.
func (f *fleet) resume(m, peer *member) *member {
	f.t.Helper()
	if err := m.file.Close(); err != nil {
		f.t.Fatal(err)
	}
	m.host.reboot()
	m.host.fresh, m.host.targets = false, []string{peer.addr.String() + ":6783"}
	m = f.run(m.host)
	if err := m.mesh.AddTargets(m.host.targets, false); err != nil {
		f.t.Fatal(err)
	}
	return m
}

// recoversFromStalePeer returns a donor that has lost its state file, and whose only reachable peer has missed its last
// grant. The recipient is stopped.
func recoversFromStalePeer(t *testing.T, record func(ipam.Grant) ipam.Grant) (f *fleet, donor, recipient *member) {
	f = newFleet(t)
	donor, recipient = f.first, f.join(0)
	stale := f.join(0)
	// Meanwhile, the reserves are granted.
	time.Sleep(time.Minute)

	stale.kill()
	before := donor.LastGrant()
	if _, err := donor.grantSpace(recipient.opts.ID, pfx("10.32.5.0/28")); err != nil || donor.LastGrant() == before {
		t.Fatalf("no grant was recorded: %v", err)
	}
	f.until("the recipient has the grant", func() bool {
		ring, err := recipient.currentOwnership()
		return err == nil && ring.Owner(donor.LastGrant().Prefix.Addr()) == ipam.HostID(recipient.opts.ID)
	})

	recipient.kill()
	donor.kill()
	donor.host.lastGrant = record(donor.LastGrant())
	if err := os.Remove(filepath.Join(donor.host.stateDir, statefile.Name)); err != nil {
		t.Fatal(err)
	}

	stale = f.resume(stale, donor)
	donor = f.resume(donor, stale)
	f.until("the stale peer confirms the oplog", func() bool { return donor.mesh.State().OwnLogConfirmed })
	time.Sleep(time.Minute)
	return f, donor, recipient
}

func TestRecoveryWaitsForTheLastGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, donor, recipient := recoversFromStalePeer(t, func(g ipam.Grant) ipam.Grant { return g })
		g := donor.host.lastGrant
		if _, _, err := donor.tryAllocate("c", g.Prefix); !errors.Is(err, ipam.ErrMayBeStale) {
			t.Fatalf("an allocation in the granted space: %v, want it to wait", err)
		}
		for _, text := range []string{donor.notice(report.NoticeStateStale), donor.Report().Status} {
			if !strings.Contains(text, recipient.opts.ID.String()) {
				t.Errorf("status does not name the recipient: %q", text)
			}
		}

		f.resume(recipient, donor)
		f.until("the donor continues", func() bool { return !donor.MayBeStale() })
		if ring, err := donor.currentOwnership(); err != nil || ring.Owner(g.Prefix.Addr()) != g.To || donor.LastGrant() != g {
			t.Errorf("the donor has continued without its grant %v: %v", g, err)
		}
	})
}

func TestRecoveryWithoutARecordTrustsAnyPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, donor, _ := recoversFromStalePeer(t, func(ipam.Grant) ipam.Grant { return ipam.Grant{} })
		if donor.MayBeStale() || donor.LastGrant().To.IsZero() {
			t.Errorf("in doubt: %v; the last grant is %v, want one from the oplog", donor.MayBeStale(), donor.LastGrant())
		}
	})
}

// The recorded grant has reached no other host.
func TestRecipientEndsTheWaitForALostGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, donor, recipient := recoversFromStalePeer(t, func(g ipam.Grant) ipam.Grant {
			g.Prefix = pfx("10.32.9.0/28")
			return g
		})
		if !donor.MayBeStale() {
			t.Fatal("the donor does not wait")
		}

		f.resume(recipient, donor)
		f.until("the donor continues", func() bool { return !donor.MayBeStale() })
		if g := donor.LastGrant(); g == donor.host.lastGrant {
			t.Errorf("the next start would wait for %v again", g)
		}
	})
}

func TestRemovalEndsTheWaitForAGrant(t *testing.T) {
	f := newBootstrapHost(t)
	f.lastGrant = ipam.Grant{Prefix: partOfIt, From: ipam.HostID(f.id.ID()), To: ipam.HostID{9}, Version: 2}
	sp := f.start()
	// The host waits although its state, like an old backup, knows no other host.
	if !sp.MayBeStale() {
		t.Fatal("the host does not wait")
	}

	self := ipam.HostID(sp.opts.ID)
	takeover := ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{f.lastGrant.To, self}}
	sp.setView(sp.mesh.State().Hosts, self, wholeRange, []ipam.Fact{
		{By: self, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, self)},
		{By: self, Kind: ipam.FactForce, Vote: ipam.Vote{Instance: 1, Value: takeover}},
	})
	if sp.freshness.lacksLastGrant() {
		t.Error("the host waits for a recipient that was removed")
	}
}
