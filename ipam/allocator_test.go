package ipam

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

var start = time.Date(2026, 11, 22, 10, 0, 0, 0, time.UTC)

// newAllocator returns host A's allocator on a ring given as grants.
func newAllocator(t testing.TB, ring string) *Allocator {
	t.Helper()
	gs := grants(t, ring)
	r, _ := NewRing(gs[0].Prefix, gs)
	al := NewAllocator(host(1), gs[0].Prefix, netip.Prefix{})
	al.SetRing(r)
	return al
}

func mustAllocate(t testing.TB, al *Allocator, container, subnet string) netip.Prefix {
	t.Helper()
	var s netip.Prefix
	if subnet != "" {
		s = pfx(subnet)
	}
	a, _, err := al.Allocate(container, s)
	if err != nil {
		t.Fatal(err)
	}
	return a.Addr
}

func TestAllocateLowestFree(t *testing.T) {
	al := newAllocator(t, "10.32.0.0/12 v1 - A")
	for i, want := range []string{"10.32.0.1/12", "10.32.0.2/12", "10.32.0.3/12"} {
		if got := mustAllocate(t, al, fmt.Sprint("c", i), ""); got != pfx(want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}

	if got := mustAllocate(t, al, "c0", "10.32.0.0/24"); got != pfx("10.32.0.4/24") {
		t.Errorf("in another subnet the same container got %v", got)
	}
	if _, isNew, _ := al.Allocate("c1", netip.Prefix{}); isNew {
		t.Error("the second call for c1 made a new address")
	}

	al.Free(start, "c1", netip.MustParseAddr("10.32.0.2"))
	// Otherwise the subnet of c0 would stay excluded.
	al.Free(start, "c0", netip.MustParseAddr("10.32.0.4"))
	al.Expire(start.Add(Hold))
	if got := mustAllocate(t, al, "c9", ""); got != pfx("10.32.0.2/12") {
		t.Errorf("got %v instead of the freed address", got)
	}
}

func TestAllocateFillsTheSubnet(t *testing.T) {
	for _, tc := range []struct {
		ring, subnet, want string
	}{
		{"10.0.0.0/29 v1 - A", "10.0.0.0/29", "10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5 10.0.0.6"},
		{"10.0.0.0/28 v1 - A", "10.0.0.8/30", "10.0.0.9 10.0.0.10"},
		{"10.0.0.0/29 v1 - B\n10.0.0.2/31 v2 B A\n10.0.0.7/32 v2 B A\n10.0.0.0/32 v2 B A", "10.0.0.0/29", "10.0.0.2 10.0.0.3"},
		{"10.0.0.0/28 v1 - B\n10.0.0.4/30 v2 B A", "10.0.0.0/28", "10.0.0.4 10.0.0.5 10.0.0.6 10.0.0.7"},
		{"255.255.255.248/29 v1 - A", "255.255.255.248/29", "255.255.255.249 255.255.255.250 255.255.255.251 255.255.255.252 255.255.255.253 255.255.255.254"},
		{"fd00::/126 v1 - A", "fd00::/126", "fd00::1 fd00::2 fd00::3"},
		{"10.0.0.0/28 v1 - B", "10.0.0.0/28", ""},
	} {
		al := newAllocator(t, tc.ring)
		var got []string
		for i := 0; ; i++ {
			a, isNew, err := al.Allocate(fmt.Sprint("c", i), pfx(tc.subnet))
			if errors.Is(err, ErrNoSpace) {
				break
			}
			if err != nil {
				t.Fatalf("ring %s: Allocate: %v", tc.ring, err)
			}
			if !isNew {
				t.Fatalf("ring %s: Allocate returned the existing %v, want a new address", tc.ring, a)
			}
			if a.Addr.Masked() != pfx(tc.subnet) {
				t.Fatalf("ring %s: Allocate = %v, want an address in %s", tc.ring, a.Addr, tc.subnet)
			}
			if i > 99 {
				t.Fatalf("ring %s: the subnet is not full after 100 addresses", tc.ring)
			}
			got = append(got, a.Addr.Addr().String())
		}
		if s := strings.Join(got, " "); s != tc.want {
			t.Errorf("%s in %s: allocated %s, want %s", tc.subnet, tc.ring, s, tc.want)
		}
	}
}

func TestAllocateErrors(t *testing.T) {
	al := newAllocator(t, "10.32.0.0/12 v1 - A")
	var re *RangeError
	if _, _, err := al.Allocate("c", pfx("192.168.0.0/24")); !errors.As(err, &re) || !strings.Contains(err.Error(), "ip:192.168.0.1/24") {
		t.Error(err)
	}
	if _, _, err := al.Allocate("c", pfx("10.0.0.0/8")); !errors.As(err, &re) {
		t.Error(err)
	}
	if _, _, err := al.Allocate("c", pfx("fd00::/64")); !errors.As(err, &re) {
		t.Error(err)
	}
	if _, _, err := al.Allocate("c", pfx("10.32.0.0/31")); err == nil {
		t.Error("allocated in a subnet of two addresses")
	}
	if _, _, err := al.Allocate("", netip.Prefix{}); err == nil {
		t.Error("an address was allocated without a container")
	}

	al.SetRing(nil)
	if _, _, err := al.Allocate("c", netip.Prefix{}); !errors.Is(err, ErrNotReady) {
		t.Error(err)
	}
	if _, _, err := al.Claim("c", pfx("10.32.0.5/12")); !errors.Is(err, ErrNotReady) {
		t.Error(err)
	}

	al = NewAllocator(host(1), netip.Prefix{}, netip.Prefix{})
	if _, _, err := al.Allocate("c", netip.Prefix{}); err == nil || !strings.Contains(err.Error(), "no address range") {
		t.Error(err)
	}
	if _, _, err := al.Claim("c", pfx("10.32.0.5/12")); err != nil {
		t.Error("without a range, a claim was refused:", err)
	}
}

func TestClaim(t *testing.T) {
	al := newAllocator(t, "10.32.0.0/12 v1 - A\n10.40.0.0/13 v2 A B")
	claim := func(c, addr string) (bool, error) {
		a, isNew, err := al.Claim(c, pfx(addr))
		if err == nil && (a.Addr != pfx(addr) || a.Container != c) {
			t.Errorf("%s claimed %s and got %v", c, addr, a)
		}
		return isNew, err
	}

	for _, addr := range []string{"10.32.0.5/12", "192.168.77.7/24", "fd00::1/64"} {
		if isNew, err := claim("c", addr); !isNew || err != nil {
			t.Errorf("claim of %s: new: %v, %v; want a new allocation", addr, isNew, err)
		}
		if isNew, err := claim("c", addr); isNew || err != nil {
			t.Errorf("repeated claim of %s: new: %v, %v; want the existing allocation", addr, isNew, err)
		}
		var used *InUseError
		if _, err := claim("d", addr); !errors.As(err, &used) || used.By != "c" {
			t.Error("claim by another container:", addr, err)
		}
	}

	if isNew, err := claim("c", "10.32.0.5/24"); !isNew || err != nil || len(al.Lookup("c")) != 3 {
		t.Error("claim with another prefix length:", isNew, err, al.Lookup("c"))
	}
	if isNew, err := claim("c", "10.32.0.5/12"); !isNew || err != nil {
		t.Error("claim with the original prefix length:", isNew, err)
	}

	var not *NotOwnedError
	if _, err := claim("c", "10.40.0.5/12"); !errors.As(err, &not) || not.Owner != host(2) {
		t.Error("claim of another host's address:", err)
	}
	for _, addr := range []string{"127.0.0.1/8", "224.0.0.1/24", "169.254.1.1/16", "10.32.0.0/12", "10.47.255.255/12", "fe80::1/64", "0.0.0.0/0"} {
		if _, err := claim("c", addr); err == nil {
			t.Errorf("the claim of %s succeeded, want an error", addr)
		}
	}
	if _, _, err := al.Claim("c", netip.Prefix{}); err == nil {
		t.Error("an empty claim succeeded")
	}
	if _, err := claim("", "10.32.0.9/12"); err == nil {
		t.Error("a claim without a container succeeded")
	}

	// Allocation skips static IPs. A static IP in the requested subnet counts as the container's address there.
	if got := mustAllocate(t, al, "e", ""); got != pfx("10.32.0.1/12") {
		t.Errorf("e got %v, want 10.32.0.1/12", got)
	}
	if _, err := claim("f", "10.32.0.2/12"); err != nil {
		t.Error(err)
	}
	if got := mustAllocate(t, al, "g", ""); got != pfx("10.32.0.3/12") {
		t.Errorf("g got %v, want 10.32.0.3/12, after the static IP", got)
	}
	if got := mustAllocate(t, al, "f", ""); got != pfx("10.32.0.2/12") {
		t.Errorf("f got %v, want its static IP 10.32.0.2/12", got)
	}

	// A container keeps its address even if the owner changes.
	al.SetRing(nil)
	if isNew, err := claim("f", "10.32.0.2/12"); isNew || err != nil {
		t.Errorf("repeated claim without a ring: new: %v, %v; want the existing allocation", isNew, err)
	}
	if a, isNew, err := al.Allocate("f", netip.Prefix{}); isNew || err != nil || a.Addr != pfx("10.32.0.2/12") {
		t.Errorf("Allocate without a ring = %v, new: %v, %v; want the existing 10.32.0.2/12", a, isNew, err)
	}
}

func TestHold(t *testing.T) {
	al := newAllocator(t, "10.0.0.0/29 v1 - A")
	addr := mustAllocate(t, al, "c", "")
	al.Claim("c", pfx("192.168.0.1/24"))

	if _, ok := al.Free(start, "d", addr.Addr()); ok {
		t.Error("d freed c's address")
	}
	if got := al.FreeAll(start, "c"); len(got) != 2 || len(al.All()) != 0 || al.Lookup("c") != nil {
		t.Errorf("FreeAll freed %v and left %v, want two freed and none left", got, al.All())
	}
	if _, ok := al.Free(start, "c", addr.Addr()); ok {
		t.Error("Free succeeded for an address that was already freed")
	}
	if held := al.Held(); !slices.Equal(held, []netip.Addr{addr.Addr()}) {
		t.Errorf("held addresses = %v, want %v", held, addr.Addr())
	}
	if !al.Used(netip.PrefixFrom(addr.Addr(), 32)) || al.Used(pfx("192.168.0.0/24")) {
		t.Error("the hold must apply only to addresses in the range")
	}

	if got := mustAllocate(t, al, "d", ""); got == addr {
		t.Error("a held address was given to another container")
	}
	if got, isNew, _ := al.Allocate("c", netip.Prefix{}); got.Addr != addr || !isNew {
		t.Error("the same container did not get its held address back", got)
	}

	al.Free(start, "c", addr.Addr())
	al.Expire(start.Add(Hold - 1))
	if !al.Used(netip.PrefixFrom(addr.Addr(), 32)) {
		t.Error("the hold ended early")
	}
	al.Expire(start.Add(Hold))
	if al.Used(netip.PrefixFrom(addr.Addr(), 32)) {
		t.Error("the hold did not end")
	}

	b := mustAllocate(t, al, "e", "")
	al.Free(start, "e", b.Addr())
	if got, isNew, err := al.Claim("f", b); err != nil || !isNew || got.Container != "f" {
		t.Error("a held address could not be claimed", got, isNew, err)
	}
	al.Expire(start.Add(time.Hour))
	if len(al.Lookup("f")) != 1 {
		t.Error("a claimed address was still on hold")
	}

	// An address on hold is not returned to its container once it has been granted to another host.
	c := mustAllocate(t, al, "g", "")
	al.Free(start, "g", c.Addr())
	r, _ := NewRing(pfx("10.0.0.0/29"), grants(t, "10.0.0.0/29 v1 - B"))
	al.SetRing(r)
	if _, _, err := al.Allocate("g", netip.Prefix{}); !errors.Is(err, ErrNoSpace) {
		t.Error(err)
	}
}

// A replacement allocator keeps the holds of its predecessor, with the same expiry.
func TestKeepHolds(t *testing.T) {
	old := newAllocator(t, "10.0.0.0/29 v1 - A")
	a, b, c := mustAllocate(t, old, "a", ""), mustAllocate(t, old, "b", ""), mustAllocate(t, old, "c", "")
	old.Free(start, "a", a.Addr())
	old.Free(start, "b", b.Addr())

	al := newAllocator(t, "10.0.0.0/29 v1 - A")
	al.Restore([]Allocation{{Container: "x", Addr: b}})
	al.KeepHolds(old)
	if all := al.All(); len(all) != 1 || all[0].Container != "x" {
		t.Errorf("allocations = %v, want only the restored one of x", all)
	}
	if got := mustAllocate(t, al, "d", ""); got != c {
		t.Errorf("d got %v, want %v", got, c)
	}

	al.Expire(start.Add(Hold - 1))
	if !al.Used(netip.PrefixFrom(a.Addr(), 32)) {
		t.Error("the hold ended early")
	}
	if got := mustAllocate(t, al, "a", ""); got != a {
		t.Errorf("a got %v, want its held address %v", got, a)
	}
}

func TestRestore(t *testing.T) {
	al := newAllocator(t, "10.32.0.0/12 v1 - A")
	mustAllocate(t, al, "c", "")
	mustAllocate(t, al, "d", "10.32.1.0/24")
	al.Claim("c", pfx("192.168.0.1/24"))
	saved := al.All()

	again := NewAllocator(host(1), pfx("10.32.0.0/12"), netip.Prefix{})
	if errs := again.Restore(append(slices.Clone(saved), saved...)); errs != nil {
		t.Error(errs)
	}
	if !slices.Equal(again.All(), saved) {
		t.Errorf("restored %v, want %v", again.All(), saved)
	}

	again.SetRing(al.ring)
	if got := mustAllocate(t, again, "c", ""); got != pfx("10.32.0.1/12") {
		t.Error("after the restore, c got", got)
	}

	errs := again.Restore([]Allocation{
		{Container: "x", Addr: pfx("10.32.0.1/12")}, {Container: "", Addr: pfx("10.32.0.9/12")},
		{Container: "x", Addr: pfx("127.0.0.1/8")}, {Container: "x"}, {Container: "x", Addr: pfx("10.32.0.10/12")},
	})
	if len(errs) != 4 || len(again.Lookup("x")) != 1 {
		t.Errorf("Restore returned %v and kept %v, want four errors and one allocation", errs, again.Lookup("x"))
	}
}

func TestUsed(t *testing.T) {
	al := newAllocator(t, "10.32.0.0/12 v1 - A")
	al.Claim("c", pfx("10.32.0.5/12"))
	for p, want := range map[string]bool{
		"10.32.0.5/32": true,
		"10.32.0.4/30": true,
		"10.32.0.0/12": true,
		"10.32.0.0/30": false,
		"10.32.0.6/31": false,
		"10.40.0.0/13": false,
		"fd00::/8":     false,
	} {
		if got := al.Used(pfx(p)); got != want {
			t.Errorf("Used(%s) = %v, want %v", p, got, want)
		}
	}
}

// If the range is more specific than the default subnet, containers get addresses from the range with the subnet's
// prefix length.
func TestRangeInsideDefaultSubnet(t *testing.T) {
	whole := pfx("10.1.0.0/30")
	al := NewAllocator(host(1), whole, pfx("10.1.0.0/16"))
	r, _ := NewRing(whole, []Grant{Seed(whole, host(1))})
	al.SetRing(r)

	got := ""
	for i := range 4 {
		a, _, err := al.Allocate(fmt.Sprint("c", i), netip.Prefix{})
		got += fmt.Sprint(a.Addr, errors.Is(err, ErrNoSpace), " ")
	}
	if want := "10.1.0.1/16 false 10.1.0.2/16 false 10.1.0.3/16 false invalid Prefix true "; got != want {
		t.Errorf("allocated %s, want %s", got, want)
	}

	if _, _, err := al.Claim("d", pfx("10.1.77.1/16")); err != nil {
		t.Errorf("claim in the part of the subnet that the operator manages: %v", err)
	}
}

// An automatically allocated address is never in a more specific subnet that is in use.
func TestAllocateAvoidsMoreSpecificSubnets(t *testing.T) {
	al := newAllocator(t, "10.32.0.0/28 v1 - A")
	gets := func(container, subnet, want string) {
		t.Helper()
		var s netip.Prefix
		if subnet != "" {
			s = pfx(subnet)
		}
		a, _, err := al.Allocate(container, s)
		if (want == "" && !errors.Is(err, ErrNoSpace)) || (want != "" && (err != nil || a.Addr != pfx(want))) {
			t.Errorf("%s gets %v in %q, want %s; %v", container, a.Addr, subnet, want, err)
		}
	}

	gets("shop", "10.32.0.0/30", "10.32.0.1/30")
	gets("web", "", "10.32.0.4/28")
	gets("wide", "10.32.0.0/29", "10.32.0.5/29")

	al.SetInUse([]netip.Prefix{pfx("10.32.0.8/30"), pfx("10.32.0.8/31"), pfx("10.32.0.0/12"), pfx("10.99.0.0/16")})
	gets("db", "", "10.32.0.12/28")
	gets("shop2", "10.32.0.0/30", "10.32.0.2/30")
	if al.IsFull() || al.KeptFor() != nil {
		t.Error("the allocator is full despite free addresses:", al.KeptFor())
	}

	gets("a", "", "10.32.0.13/28")
	gets("b", "", "10.32.0.14/28")
	gets("c", "", "")
	if got := al.KeptFor(); !al.IsFull() || fmt.Sprint(got) != "[10.32.0.8/30 10.32.0.8/31 10.32.0.0/29]" {
		t.Errorf("the free addresses are reserved for %v", got)
	}
	if _, _, err := al.Claim("named", pfx("10.32.0.9/28")); err != nil {
		t.Error("claim of a specific address:", err)
	}

	// A container keeps such an address, but gets another one after releasing it.
	gets("named", "", "10.32.0.9/28")
	al.Free(start, "named", netip.MustParseAddr("10.32.0.9"))
	gets("named", "", "")
	al.Free(start, "b", netip.MustParseAddr("10.32.0.14"))
	// The address is on hold for b.
	gets("b", "", "10.32.0.14/28")

	al.FreeAll(start, "shop")
	al.FreeAll(start, "shop2")
	al.FreeAll(start, "wide")
	al.Expire(start.Add(Hold))
	// The more specific subnet is no longer in use.
	gets("c", "", "10.32.0.1/28")
}

// An address is never free while it moves between containers.
func TestMove(t *testing.T) {
	al := newAllocator(t, "10.0.0.0/29 v1 - A")
	a := mustAllocate(t, al, "c", "").Addr()
	if al.Move(a, "d", "e") || al.Move(a.Next(), "c", "d") || al.Move(a, "c", "") {
		t.Error("an address was moved that the container does not have")
	}
	if !al.Move(a, "c", "d") || al.Lookup("c") != nil || len(al.Lookup("d")) != 1 {
		t.Error("the address was not moved:", al.All())
	}

	al.Free(start, "d", a)
	if al.Move(a, "d", "c") {
		t.Error("an address on hold was moved")
	}
}
