package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/dev/simnet"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/peer"
	"weft/router/payload"
)

// newPair returns a bootstrap host that owns the range and a member that owns nothing, on a simulated network. It
// needs a synctest bubble.
func newPair(t *testing.T) (first, second *testSpace) {
	t.Helper()
	net := simnet.New(1)
	f := newBootstrapHost(t)
	first = f.startOn(net, netip.MustParseAddr("192.168.1.1"))
	second = newHost(t, f.secret).startOn(net, netip.MustParseAddr("192.168.1.2"))
	first.seed(t)

	if err := second.mesh.AddTargets([]string{"192.168.1.1:6783"}, false); err != nil {
		t.Fatal(err)
	}
	time.Sleep(30 * time.Second)
	second.Restore(nil)
	second.ConfirmAlone()
	second.look()
	return first, second
}

// grantOneAddress has the first host grant one address to the second.
func grantOneAddress(t *testing.T, first, second *testSpace, addr string) payload.Gift {
	t.Helper()
	answer, err := first.grantSpace(second.opts.ID, pfx(addr+"/32"))
	if err != nil {
		t.Fatal(err)
	}
	g, err := payload.ParseGift(answer)
	if err != nil || len(g.Grants) != 1 {
		t.Fatalf("ParseGift = %v, %v; want one grant", g, err)
	}
	return g
}

func claim(ctx context.Context, sp *testSpace, addr string) error {
	_, _, err := sp.Allocate(ctx, "c", ipam.AddrArg{Kind: ipam.ArgIP, Prefix: pfx(addr)})
	return err
}

// If the reply to a request is lost, the grant still arrives through the oplog.
func TestGrantSurvivesLostReply(t *testing.T) {
	for _, off := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			first, second := newPair(t)
			second.opts.Off = off

			grantOneAddress(t, first, second, "10.32.0.9")
			for range 30 {
				time.Sleep(time.Second)
				for _, err := range second.AppendPendingFacts() {
					if err != nil {
						t.Fatal(err)
					}
				}
			}
			second.look()
			if err := claim(t.Context(), second, "10.32.0.9/12"); err != nil {
				t.Errorf("a router without a range %v: %s", off, api.Describe(err))
			}
		})
	}
}

// Space outside the requested subnet is rejected.
func TestUnrequestedGrantIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		g := grantOneAddress(t, first, second, "10.32.0.77")
		g.In = []netip.Prefix{pfx("10.33.0.0/16"), pfx("10.34.0.0/16")}
		err := second.acceptAndReconcile(t.Context(), first.opts.ID, g, peer.ID{})
		if err == nil || !strings.Contains(err.Error(), "which was not requested") {
			t.Errorf("an unrequested grant: %v", err)
		}

		g.In = []netip.Prefix{pfx("10.33.0.0/16"), pfx("10.32.0.0/16")}
		if err := second.acceptAndReconcile(t.Context(), first.opts.ID, g, peer.ID{}); err != nil {
			t.Error(err)
		}
	})
}

// A grant still counts if it arrives in the donor's oplog before the reply to the request.
func TestGrantArrivesBeforeReply(t *testing.T) {
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		_, second := newPair(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() {
			for ctx.Err() == nil {
				second.AppendPendingFacts()
				second.look()
				time.Sleep(time.Millisecond)
			}
		}()

		a := netip.MustParseAddr("10.32.0.9")
		for range 50 {
			if err := claim(t.Context(), second, a.String()+"/12"); err != nil {
				t.Errorf("claim: %s", api.Describe(err))
			}
			a = a.Next().Next()
			time.Sleep(time.Second)
		}

		// Every request is granted, so one is enough.
		for i := range 8 {
			before := second.owns(t)
			got, err := second.requestOrdinary(t.Context(), second.mesh.State().Genesis.Creator, spaceRequest{subnet: pfx("10.33.0.0/16")})
			if err != nil || got == slices.Equal(second.owns(t), before) {
				t.Errorf("%d: got %v (%v), and has %v", i, got, err, second.owns(t))
			}
			time.Sleep(time.Second)
		}
	})
}

func (sp *testSpace) owns(t *testing.T) []netip.Prefix {
	t.Helper()
	ring, err := sp.currentOwnership()
	if err != nil {
		t.Fatal(err)
	}
	return ring.Owned(ipam.HostID(sp.opts.ID))
}

// An owner that keeps granting unusable space can neither keep this host busy nor make it wait forever.
func TestUselessGrantsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp := joined(t)
		sp.share(peer.ID{9})
		calls := 0
		sp.requests.orderDonors = func(spaceRequest) ([]peer.ID, error) { return []peer.ID{{9}}, nil }
		sp.requests.mayRequestFrom = func(peer.ID) (bool, error) { return true, nil }
		sp.requests.requestFrom = func(context.Context, peer.ID, spaceRequest) (bool, error) { calls++; return true, nil }

		start := time.Now()
		if err := claim(t.Context(), sp, "10.32.0.11/12"); err == nil || !strings.Contains(err.Error(), "did not release it") || time.Since(start) > 2*ownerTimeout {
			t.Errorf("claim returned after %v with %v, want a prompt \"did not release it\"", time.Since(start), err)
		}
		if calls > 20 {
			t.Errorf("it was asked %d times for the claim", calls)
		}

		calls = 0
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		done := call(func() error { _, _, err := sp.Allocate(ctx, "d", ipam.AddrArg{}); return err })
		time.Sleep(5 * time.Second)
		if ended, err := done(); ended || sp.waiting() != 1 {
			t.Errorf("ended %v: %v; %d calls are waiting", ended, err, sp.waiting())
		}
		time.Sleep(6 * time.Second)
		if ended, err := done(); !ended || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("ended %v with %v, want context.DeadlineExceeded", ended, err)
		}
		if calls > 11*maxGrantAttempts {
			t.Errorf("it was asked %d times in 10 s", calls)
		}
	})
}

// grantAllExcept grants away the whole range except for one prefix, which first keeps.
func grantAllExcept(t *testing.T, first *testSpace, part netip.Prefix) {
	t.Helper()
	for p := wholeRange; p.Bits() < part.Bits(); {
		low, high := netip.PrefixFrom(p.Addr(), p.Bits()+1), p.Addr().As4()
		high[p.Bits()/8] |= 0x80 >> (p.Bits() % 8)
		rest := netip.PrefixFrom(netip.AddrFrom4(high), p.Bits()+1)
		p = low
		if !low.Contains(part.Addr()) {
			p, rest = rest, low
		}
		first.grants(t, peer.ID{1}, rest.String())
	}
	time.Sleep(10 * time.Second)
	first.look()
}

// requestSpaceFor lets hosts request space for a while, and returns the number of IPAM entries that this wrote.
func requestSpaceFor(t *testing.T, d time.Duration, hosts ...*testSpace) (written int) {
	t.Helper()
	for _, sp := range hosts {
		written -= countRingEntries(sp.mesh.State())
	}

	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	for _, sp := range hosts {
		go func() { sp.gatherSpace(ctx) }()
	}
	<-ctx.Done()
	time.Sleep(10 * time.Second)

	for _, sp := range hosts {
		written += countRingEntries(sp.mesh.State())
	}
	return written
}

// Two hosts whose only address is useless to the waiting containers do not pass it back and forth.
func TestUnusableLastAddressDoesNotMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		grantAllExcept(t, first, pfx("10.45.0.0/32")) // the network address of 10.45.0.0/24
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, x := range []*testSpace{first, second} {
			go func() {
				_, _, _ = x.Allocate(ctx, "waits", ipam.AddrArg{Kind: ipam.ArgNet, Prefix: pfx("10.45.0.0/24")})
			}()
		}
		if n := requestSpaceFor(t, time.Minute, first, second); n > 4 {
			t.Errorf("%d entries in a minute", n)
		}
	})
}

// Two hosts with a single free address between them do not pass it back and forth.
func TestLastFreeAddressDoesNotMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		grantAllExcept(t, first, pfx("10.45.0.16/28"))
		if got, err := second.requestOrdinary(t.Context(), first.opts.ID, spaceRequest{subnet: wholeRange}); err != nil || !got {
			t.Fatalf("askOne = %v, %v; want a grant", got, err)
		}
		second.look()
		time.Sleep(5 * time.Second)
		first.look()

		free := 1
		for _, sp := range []*testSpace{first, second} {
			for _, p := range sp.owns(t) {
				for a := p.Addr(); p.Contains(a); a = a.Next() {
					free--
					if free < 0 {
						if err := claim(t.Context(), sp, a.String()+"/12"); err != nil {
							t.Fatal(err)
						}
					}
				}
			}
		}
		if first.alloc.IsFull() || !second.alloc.IsFull() {
			t.Errorf("IsFull = %v and %v, want only the second host full", first.alloc.IsFull(), second.alloc.IsFull())
		}

		if n := requestSpaceFor(t, 10*time.Minute, first, second); n > 4 {
			t.Errorf("%d entries in ten minutes", n)
		}
	})
}

// A host whose space is unusable after a takeover requests a first grant from every owner.
func TestDonorsAfterBeingTakenOver(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	sp.seed(t)
	sp.grants(t, peer.ID{1}, "10.47.0.0/16")
	idle := spaceRequest{subnet: wholeRange}
	if ids, err := sp.orderDonors(idle); err != nil || len(ids) != 0 {
		t.Errorf("a host with far more space than the others has the donors %v (%v)", ids, err)
	}

	self := ipam.HostID(sp.opts.ID)
	b, err := sp.currentRing()
	if err != nil {
		t.Fatal(err)
	}
	facts := append(slices.Clone(b.Folded.Facts), ipam.Fact{
		By:   ipam.HostID{1},
		Kind: ipam.FactForce,
		Vote: ipam.Vote{Instance: 1, Value: ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{self, {1}}}},
	})
	void := *b
	void.Ledger = newLedger(self, self, wholeRange, facts)
	sp.cachedRing.Store(&void)
	if len(void.Ledger.Usable()) > 0 || len(void.Ledger.Ring().Owned(self)) == 0 {
		t.Fatalf("it may use %v and owns %v", void.Ledger.Usable(), void.Ledger.Ring().Owned(self))
	}
	if ids, err := sp.orderDonors(idle); err != nil || !slices.Equal(ids, []peer.ID{{1}}) {
		t.Errorf("a host without usable space has the donors %v (%v)", ids, err)
	}
}

// Space granted to an evicted host after its takeover is reclaimed.
func TestGrantsToEvictedHostAreReclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		passes := func() {
			for range 5 {
				time.Sleep(time.Second)
				if errs := first.AppendPendingFacts(); len(errs) > 0 {
					t.Fatal(errs)
				}
				first.look()
			}
		}
		owned := func() int {
			ring, err := first.currentOwnership()
			if err != nil {
				t.Fatal(err)
			}
			return len(ring.Owned(ipam.HostID(second.opts.ID)))
		}

		grantOneAddress(t, first, second, "10.32.0.9")
		if err := first.mesh.ReplaceSecret(t.Context(), second.opts.ID); err != nil {
			t.Fatal(err)
		}
		passes()
		if owned() != 1 {
			t.Error("taken over before the operator requested it")
		}

		removed := call(func() error {
			_, err := first.RemovePeer(t.Context(), second.opts.ID.String(), false)
			return err
		})
		passes()
		if done, err := removed(); !done || err != nil || owned() != 0 {
			t.Fatalf("RemovePeer: ended %v with %v, and the host owns %v; want success and nothing", done, err, owned())
		}

		// A host that has not learned of the eviction would make such a grant.
		grantOneAddress(t, first, second, "10.32.0.77")
		time.Sleep(takeoverTimeout)
		passes()
		if owned() != 0 {
			t.Error("the evicted host keeps the space that it was granted")
		}
	})
}
