package mesh

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"weft/mesh/wire"
)

// A member that has exceeded its rate limit is not served on the underlay either.
func TestRogueCannotBypassRateLimitOnUnderlay(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a := bs[0]
		r := newRogue(t, w, a)
		w.within(20*time.Second, "three hosts", func() bool { return oneMesh(append(bs, r.box)...) })
		try := func(p purpose, at netip.Addr) RefusalCode {
			l, err := r.mesh.sessions.openLink(t.Context(), p, a.id.ID(), netip.AddrPortFrom(at, DefaultPort))
			if err == nil {
				l.close()
				return Accepted
			}
			if v, ok := errors.AsType[*Refusal](err); ok {
				return v.Code
			}
			// The connection was closed before any message.
			return RefusedBusy
		}

		for _, c := range []struct {
			p    purpose
			at   netip.Addr
			want RefusalCode
		}{
			{purposeSync, a.control(), Accepted}, {purposeCall, a.control(), Accepted}, {purposeJoin, a.addr, Accepted},
			{purposeSync, a.addr, RefusedPurpose}, {purposeCall, a.addr, RefusedPurpose},
		} {
			if got := try(c.p, c.at); got != c.want {
				t.Errorf("%v at %v: %d, want %d", c.p, c.at, got, c.want)
			}
		}

		for range datagramBurst / rejectionPenalty * 2 {
			a.mesh.rejectAndPenalize(r.id.ID(), reasonInvalid, wire.ErrShort)
		}
		for _, at := range []netip.Addr{a.control(), a.addr} {
			if got := try(purposeJoin, at); got != RefusedBusy {
				t.Errorf("a join at %v got code %d, want RefusedBusy", at, got)
			}
		}

		advance(2 * datagramBurst / datagramsPerSecond * time.Second)
		if got := try(purposeJoin, a.addr); got != Accepted {
			t.Errorf("a later join got code %d, want Accepted", got)
		}
	})
}

// Any holder of the secret can invent identities. They are refused inside a tunnel, and whatever arrives through
// the tunnel is attributed to the member that owns it.
func TestRogueCannotUseFakeIdentitiesInTunnel(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a := bs[0]
		r := newRogue(t, w, a)
		w.within(20*time.Second, "three hosts", func() bool { return oneMesh(append(bs, r.box)...) })
		known := a.mesh.Stats().Authors

		for _, p := range []purpose{purposeJoin, purposeSync, purposeCall} {
			m, err := New(Options{
				Identity:  newIdentity(t),
				Secret:    w.secret,
				Store:     newDisk(),
				Tunnel:    r.box,
				Network:   r.host,
				Endpoints: func() []netip.AddrPort { return nil },
				Log:       w.log,
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := m.writer.openEpoch(); err != nil {
				t.Fatal(err)
			}
			if l, err := m.sessions.openLink(t.Context(), p, a.id.ID(), netip.AddrPortFrom(a.control(), DefaultPort)); err == nil {
				t.Errorf("a %v in another's tunnel is served", p)
				l.close()
			}
		}
		if n := a.rejected(r)[reasonInvalid]; n != 3 || len(a.mesh.Rejections()) != 1 || a.mesh.Stats().Authors != known {
			t.Errorf("%d rejections for the rogue, all: %v, hosts: %+v", n, a.mesh.Rejections(), a.mesh.State().Hosts)
		}
	})
}
