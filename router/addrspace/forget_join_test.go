package addrspace

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/dev/simnet"
	"weft/dev/testenv"
	"weft/ipam"
)

// A member still runs 0.8.0, so no host may be forgotten. A new host must not decide otherwise because that member's
// record comes late in its first sync.
//
//weft:stage long-simulations
func TestNewHostForgetsNothingBesideOlderMember(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		server := h.add(0, h.sortAt(0))
		if err := server.work(); err != nil {
			t.Fatal(err)
		}
		h.add(time.Hour, h.sortAt(0xff), func(b *node) { b.old = true })
		for i := range byte(3) {
			w := h.add(time.Minute, h.sortAt(0x80+i))
			h.announceNames(w)
			time.Sleep(5 * time.Second)
			h.vanish(w)
		}
		h.age()

		server.host.SetUplink(1 << 20)
		newcomer := h.add(time.Hour)
		time.Sleep(10 * time.Second)
		sent := func() uint64 { return server.host.Sent().Bytes() + h.live[1].host.Sent().Bytes() }
		bytes := sent()
		syncs := newcomer.mesh.Counters()["repairs"]
		time.Sleep(time.Minute)
		if n := newcomer.mesh.Counters()["hosts_forgotten"]; n > 0 {
			t.Errorf("the new host has forgotten %d hosts; in an idle minute it made %d syncs, and was sent %d KB",
				n, newcomer.mesh.Counters()["repairs"]-syncs, (sent()-bytes)>>10)
		}
	})
}

// stalling is the network of a host behind NAT, whose connections stall once its peer has accepted its hello.
type stalling struct {
	*simnet.Host
	accepted func() bool
	limit    *int // the writes up to the end of a hello
}

type stallingConn struct {
	net.Conn
	s    stalling
	sent int
}

func (s stalling) Listen(ctx context.Context, at netip.AddrPort) (net.Listener, error) {
	return s.Host.Listen(ctx, netip.AddrPortFrom(at.Addr(), at.Port()+100))
}

func (s stalling) Dial(ctx context.Context, at netip.AddrPort) (net.Conn, error) {
	c, err := s.Host.Dial(ctx, at)
	if err != nil {
		return nil, err
	}
	return &stallingConn{Conn: c, s: s}, nil
}

func (c *stallingConn) Write(b []byte) (int, error) {
	// Meanwhile, the peer handles the previous message.
	time.Sleep(100 * time.Millisecond)
	if *c.s.limit == 0 && c.s.accepted() {
		*c.s.limit = c.sent
	}
	c.sent++
	if *c.s.limit > 0 && c.sent > *c.s.limit {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// A worker's join fails after its hello, again and again. That must hold up takeovers no more than if it had vanished.
//
//weft:stage long-simulations
func TestWorkerKeepsFailingToJoin(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		// The first voter admits workers, and takes over from them.
		server := h.firstVoter()
		h.live = slices.Insert(slices.DeleteFunc(h.live, func(b *node) bool { return b == server }), 0, server)
		stuck := h.add(time.Minute, func(b *node) {
			b.network = stalling{b.host, func() bool { return server.knows(b) }, new(int)}
		})

		w := h.worker()
		h.vanish(w)
		if !h.within(6*time.Minute, func() bool { return !server.view().Ledger.Owns(ipam.HostID(w.id.ID())) }) {
			t.Errorf("a vanished worker still owns addresses; the stuck one is known by %d hosts; notices: %q",
				h.knownBy(stuck), server.notices())
			_, err := server.RemoveDead(t.Context(), deadAfter, false)
			t.Logf("weft rmpeer --dead: %s", api.Describe(err))
		}
	})
}
