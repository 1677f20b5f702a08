package ipam

import (
	"errors"
	"net/netip"
	"testing"
)

// A container whose address now belongs to another host gets a new one, and cannot claim the old one.
func TestStray(t *testing.T) {
	whole := pfx("10.0.0.0/24")
	ring, _ := NewRing(whole, grants(t, "10.0.0.0/24 v1 - A\n10.0.0.0/25 v2 A B"))
	al := NewAllocator(host(1), whole, netip.Prefix{})
	if errs := al.Restore([]Allocation{{Container: "c", Addr: pfx("10.0.0.5/24")}, {Container: "d", Addr: pfx("192.0.2.1/24"), Claimed: true}, {Container: "e", Addr: pfx("10.0.0.200/24")}}); errs != nil {
		t.Fatal(errs)
	}
	if len(al.Stray()) != 0 {
		t.Error("an address is stray before the ring is known")
	}

	al.SetSpace(ring, ring.Owned(host(1)))
	if s := al.Stray(); len(s) != 1 || s[0].Container != "c" {
		t.Errorf("Stray = %v, want only the address of c", s)
	}
	var foreign *NotOwnedError
	if _, _, err := al.Claim("c", pfx("10.0.0.5/24")); !errors.As(err, &foreign) || foreign.Owner != host(2) {
		t.Errorf("the old address is claimed again: %v", err)
	}
	a, isNew, err := al.Allocate("c", netip.Prefix{})
	if err != nil || !isNew || a.Addr != pfx("10.0.0.128/24") {
		t.Errorf("it got %v, new: %v, %v", a, isNew, err)
	}

	// The ring shows the rest as this host's, but it is not usable.
	al.SetSpace(ring, nil)
	if s := al.Stray(); len(s) != 3 {
		t.Errorf("Stray = %v, want three addresses", s)
	}
}

// Containers keep their addresses while allocation is suspended.
func TestSuspend(t *testing.T) {
	whole := pfx("10.0.0.0/24")
	r, _ := NewRing(whole, grants(t, "10.0.0.0/24 v1 - A"))
	al := NewAllocator(host(1), whole, netip.Prefix{})
	al.SetRing(r)
	if _, _, err := al.Allocate("c", netip.Prefix{}); err != nil {
		t.Fatal(err)
	}

	al.Suspend(true)
	if a, isNew, err := al.Allocate("c", netip.Prefix{}); err != nil || isNew || a.Addr != pfx("10.0.0.1/24") {
		t.Errorf("Allocate while suspended = %v, new: %v, %v; want the existing 10.0.0.1/24", a, isNew, err)
	}
	if _, _, err := al.Allocate("d", netip.Prefix{}); !errors.Is(err, ErrUnproven) {
		t.Errorf("a new allocation while suspended returned %v, want ErrUnproven", err)
	}
	if _, _, err := al.Claim("d", pfx("10.0.0.9/24")); !errors.Is(err, ErrUnproven) {
		t.Errorf("a new claim while suspended returned %v, want ErrUnproven", err)
	}
	if _, _, err := al.Claim("d", pfx("192.0.2.9/24")); err != nil {
		t.Errorf("outside the range: %v", err)
	}

	al.Suspend(false)
	if _, _, err := al.Allocate("d", netip.Prefix{}); err != nil {
		t.Error(err)
	}
}
