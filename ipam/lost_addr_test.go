package ipam

import (
	"errors"
	"net/netip"
	"testing"
)

// A container whose address now belongs to another host gets a new one, and cannot claim the old one.
// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestLostAllocations(t *testing.T) {
	whole := pfx("10.0.0.0/24")
	ring, _ := NewRing(whole, nil, grants(t, "10.0.0.0/24 v1 - A\n10.0.0.0/25 v2 A B"))
	al := NewAllocator(host(1), whole, netip.Prefix{})
	stored := []Allocation{
		{Container: "c", Addr: pfx("10.0.0.5/24")},
		{Container: "d", Addr: pfx("192.0.2.1/24"), Claimed: true},
		{Container: "e", Addr: pfx("10.0.0.200/24")},
	}
	if errs := al.Restore(stored); errs != nil {
		t.Fatal(errs)
	}

	t.Run("before the ring is known", func(t *testing.T) {
		if got := al.LostAllocations(); len(got) != 0 {
			t.Errorf("LostAllocations = %v, want none", got)
		}
	})

	al.SetSpace(ring, ring.Owned(host(1)))
	t.Run("address in another host's space", func(t *testing.T) {
		lostAllocs := al.LostAllocations()
		if len(lostAllocs) != 1 {
			t.Fatalf("LostAllocations = %+v, want one", lostAllocs)
		}
		if lostAllocs[0].Container != "c" {
			t.Errorf("Container = %q, want \"c\"", lostAllocs[0].Container)
		}
	})

	t.Run("stray address cannot be claimed again", func(t *testing.T) {
		_, _, err := al.Claim("c", pfx("10.0.0.5/24"))
		notOwned, ok := errors.AsType[*NotOwnedError](err)
		if !ok {
			t.Fatalf("Claim = %v, want a NotOwnedError", err)
		}
		if want := host(2); notOwned.Owner != want {
			t.Errorf("Owner = %v, want %v", notOwned.Owner, want)
		}
	})

	t.Run("container gets a new address", func(t *testing.T) {
		got, isNew, err := al.Allocate("c", netip.Prefix{})
		if err != nil {
			t.Fatalf("Allocate: %v", err)
		}
		if !isNew {
			t.Error("the allocation is not new")
		}
		if want := pfx("10.0.0.128/24"); got.Addr != want {
			t.Errorf("Addr = %v, want %v", got.Addr, want)
		}
	})

	t.Run("own space is not usable", func(t *testing.T) {
		al.SetSpace(ring, nil)
		if s := al.LostAllocations(); len(s) != 3 {
			t.Errorf("LostAllocations = %v, want three addresses", s)
		}
	})
}

// Containers keep their addresses while allocation is suspended.
func TestSuspend(t *testing.T) {
	whole := pfx("10.0.0.0/24")
	r, _ := NewRing(whole, nil, grants(t, "10.0.0.0/24 v1 - A"))
	al := NewAllocator(host(1), whole, netip.Prefix{})
	setRing(al, r)
	if _, _, err := al.Allocate("c", netip.Prefix{}); err != nil {
		t.Fatal(err)
	}

	al.Suspend(true)
	if a, isNew, err := al.Allocate("c", netip.Prefix{}); err != nil || isNew || a.Addr != pfx("10.0.0.1/24") {
		t.Errorf("Allocate while suspended = %v, new: %v, %v; want the existing 10.0.0.1/24", a, isNew, err)
	}
	if _, _, err := al.Allocate("d", netip.Prefix{}); !errors.Is(err, ErrMayBeStale) {
		t.Errorf("a new allocation while suspended returned %v, want ErrMayBeStale", err)
	}
	if _, _, err := al.Claim("d", pfx("10.0.0.9/24")); !errors.Is(err, ErrMayBeStale) {
		t.Errorf("a new claim while suspended returned %v, want ErrMayBeStale", err)
	}
	if _, _, err := al.Claim("d", pfx("192.0.2.9/24")); err != nil {
		t.Errorf("outside the range: %v", err)
	}

	al.Suspend(false)
	if _, _, err := al.Allocate("d", netip.Prefix{}); err != nil {
		t.Error(err)
	}
}
