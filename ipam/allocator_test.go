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

// setRing lets an allocator use all that the ring shows as its host's.
func setRing(al *Allocator, r *Ring) { al.SetSpace(r, r.Owned(al.self)) }

// newAllocator returns host A's allocator on a ring given as grants.
func newAllocator(t testing.TB, ring string) *Allocator {
	t.Helper()
	gs := grants(t, ring)
	r, _ := NewRing(gs[0].Prefix, nil, gs)
	al := NewAllocator(host(1), gs[0].Prefix, netip.Prefix{})
	setRing(al, r)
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

	t.Run("subnet outside the range", func(t *testing.T) {
		for _, subnet := range []string{"192.168.0.0/24", "10.0.0.0/8", "fd00::/64"} {
			_, _, err := al.Allocate("c", pfx(subnet))
			if _, ok := errors.AsType[*RangeError](err); !ok {
				t.Errorf("Allocate in %s = %v, want a RangeError", subnet, err)
			}
		}
	})

	t.Run("error suggests a static IP", func(t *testing.T) {
		_, _, err := al.Allocate("c", pfx("192.168.0.0/24"))
		if want := "ip:192.168.0.1/24"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Allocate = %v, want an error that contains %q", err, want)
		}
	})

	t.Run("tiny subnet", func(t *testing.T) {
		if _, _, err := al.Allocate("c", pfx("10.32.0.0/31")); err == nil {
			t.Error("allocated in a subnet of two addresses")
		}
	})

	t.Run("no container", func(t *testing.T) {
		if _, _, err := al.Allocate("", netip.Prefix{}); err == nil {
			t.Error("an address was allocated without a container")
		}
	})

	t.Run("no ring", func(t *testing.T) {
		setRing(al, nil)
		if _, _, err := al.Allocate("c", netip.Prefix{}); !errors.Is(err, ErrNotReady) {
			t.Errorf("Allocate = %v, want ErrNotReady", err)
		}
		if _, _, err := al.Claim("c", pfx("10.32.0.5/12")); !errors.Is(err, ErrNotReady) {
			t.Errorf("Claim = %v, want ErrNotReady", err)
		}
	})

	t.Run("no range", func(t *testing.T) {
		al := NewAllocator(host(1), netip.Prefix{}, netip.Prefix{})
		_, _, err := al.Allocate("c", netip.Prefix{})
		if want := "no address range"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Allocate = %v, want an error that contains %q", err, want)
		}
		if _, _, err := al.Claim("c", pfx("10.32.0.5/12")); err != nil {
			t.Errorf("Claim = %v, want nil", err)
		}
	})
}

// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestClaim(t *testing.T) {
	al := newAllocator(t, "10.32.0.0/12 v1 - A\n10.40.0.0/13 v2 A B")
	mustClaim := func(t *testing.T, container, addr string, wantNew bool) {
		t.Helper()
		got, isNew, err := al.Claim(container, pfx(addr))
		if err != nil {
			t.Fatalf("%s claims %s: unexpected error: %v", container, addr, err)
		}
		if want := pfx(addr); got.Addr != want {
			t.Errorf("%s claims %s: Addr = %v, want %v", container, addr, got.Addr, want)
		}
		if got.Container != container {
			t.Errorf("%s claims %s: Container = %v, want %v", container, addr, got.Container, container)
		}
		if isNew != wantNew {
			t.Errorf("%s claims %s: new = %v, want %v", container, addr, isNew, wantNew)
		}
	}

	t.Run("repeated and contested", func(t *testing.T) {
		for _, addr := range []string{"10.32.0.5/12", "192.168.77.7/24", "fd00::1/64"} {
			mustClaim(t, "c", addr, true)
			mustClaim(t, "c", addr, false)

			_, _, err := al.Claim("d", pfx(addr))
			used, ok := errors.AsType[*InUseError](err)
			if !ok {
				t.Fatalf("d claims %s: %v, want an InUseError", addr, err)
			}
			if used.By != "c" {
				t.Errorf("%s is in use by %s, want c", addr, used.By)
			}
		}
	})

	t.Run("another prefix length", func(t *testing.T) {
		mustClaim(t, "c", "10.32.0.5/24", true)
		if got := al.Lookup("c"); len(got) != 3 {
			t.Errorf("c has %v, want three addresses", got)
		}
		mustClaim(t, "c", "10.32.0.5/12", true)
	})

	t.Run("another host's address", func(t *testing.T) {
		_, _, err := al.Claim("c", pfx("10.40.0.5/12"))
		notOwned, ok := errors.AsType[*NotOwnedError](err)
		if !ok {
			t.Fatalf("Claim = %v, want a NotOwnedError", err)
		}
		if want := host(2); notOwned.Owner != want {
			t.Errorf("Owner = %v, want %v", notOwned.Owner, want)
		}
	})

	t.Run("invalid claims", func(t *testing.T) {
		for _, addr := range []string{"127.0.0.1/8", "224.0.0.1/24", "169.254.1.1/16", "10.32.0.0/12", "10.47.255.255/12", "fe80::1/64", "0.0.0.0/0"} {
			if _, _, err := al.Claim("c", pfx(addr)); err == nil {
				t.Errorf("the claim of %s succeeded, want an error", addr)
			}
		}
		if _, _, err := al.Claim("c", netip.Prefix{}); err == nil {
			t.Error("an empty claim succeeded")
		}
		if _, _, err := al.Claim("", pfx("10.32.0.9/12")); err == nil {
			t.Error("a claim without a container succeeded")
		}
	})

	// Allocation skips static IPs. A static IP in the requested subnet counts as the container's address there.
	t.Run("allocation beside a static IP", func(t *testing.T) {
		if got := mustAllocate(t, al, "e", ""); got != pfx("10.32.0.1/12") {
			t.Errorf("e got %v, want 10.32.0.1/12", got)
		}
		mustClaim(t, "f", "10.32.0.2/12", true)
		if got := mustAllocate(t, al, "g", ""); got != pfx("10.32.0.3/12") {
			t.Errorf("g got %v, want 10.32.0.3/12, after the static IP", got)
		}
		if got := mustAllocate(t, al, "f", ""); got != pfx("10.32.0.2/12") {
			t.Errorf("f got %v, want its static IP 10.32.0.2/12", got)
		}
	})

	// A container keeps its address even if the owner changes.
	t.Run("no ring", func(t *testing.T) {
		setRing(al, nil)
		mustClaim(t, "f", "10.32.0.2/12", false)

		got, isNew, err := al.Allocate("f", netip.Prefix{})
		if err != nil {
			t.Fatalf("Allocate: %v", err)
		}
		if isNew {
			t.Error("Allocate made a new allocation, want the existing one")
		}
		if want := pfx("10.32.0.2/12"); got.Addr != want {
			t.Errorf("Addr = %v, want %v", got.Addr, want)
		}
	})
}

// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestHold(t *testing.T) {
	al := newAllocator(t, "10.0.0.0/29 v1 - A")
	addr := mustAllocate(t, al, "c", "")
	al.Claim("c", pfx("192.168.0.1/24"))

	t.Run("only the holder frees, and only once", func(t *testing.T) {
		if _, ok := al.Free(start, "d", addr.Addr()); ok {
			t.Error("d freed c's address")
		}
		if freed := al.FreeAll(start, "c"); len(freed) != 2 {
			t.Errorf("FreeAll = %v, want two addresses", freed)
		}
		if left := al.All(); len(left) != 0 {
			t.Errorf("All = %v, want none", left)
		}
		if got := al.Lookup("c"); got != nil {
			t.Errorf("al.Lookup(\"c\") = %v, want nil", got)
		}
		if _, ok := al.Free(start, "c", addr.Addr()); ok {
			t.Error("Free succeeded for an address that was already freed")
		}
	})

	t.Run("only addresses in the range are held", func(t *testing.T) {
		if held := al.Held(); !slices.Equal(held, []netip.Addr{addr.Addr()}) {
			t.Errorf("held addresses = %v, want %v", held, addr.Addr())
		}
		if !al.Used(netip.PrefixFrom(addr.Addr(), 32)) {
			t.Errorf("the held %v is not in use", addr)
		}
		if al.Used(pfx("192.168.0.0/24")) {
			t.Error("the freed address outside the range is still in use")
		}
	})

	t.Run("held address returns to its container", func(t *testing.T) {
		if got := mustAllocate(t, al, "d", ""); got == addr {
			t.Error("a held address was given to another container")
		}
		got, isNew, _ := al.Allocate("c", netip.Prefix{})
		if got.Addr != addr {
			t.Errorf("the address of c = %v, want %v", got.Addr, addr)
		}
		if !isNew {
			t.Error("the allocation is not new")
		}
	})

	t.Run("hold ends", func(t *testing.T) {
		al.Free(start, "c", addr.Addr())
		al.Expire(start.Add(Hold - 1))
		if !al.Used(netip.PrefixFrom(addr.Addr(), 32)) {
			t.Error("the hold ended early")
		}
		al.Expire(start.Add(Hold))
		if al.Used(netip.PrefixFrom(addr.Addr(), 32)) {
			t.Error("the hold did not end")
		}
	})

	t.Run("claim ends the hold", func(t *testing.T) {
		b := mustAllocate(t, al, "e", "")
		al.Free(start, "e", b.Addr())
		got, isNew, err := al.Claim("f", b)
		if err != nil {
			t.Fatalf("Claim of a held address: %v", err)
		}
		if !isNew {
			t.Error("the allocation is not new")
		}
		if got.Container != "f" {
			t.Errorf("Container = %q, want \"f\"", got.Container)
		}

		al.Expire(start.Add(time.Hour))
		if len(al.Lookup("f")) != 1 {
			t.Error("a claimed address was still on hold")
		}
	})

	// An address on hold is not returned to its container once it has been granted to another host.
	t.Run("held address was granted away", func(t *testing.T) {
		c := mustAllocate(t, al, "g", "")
		al.Free(start, "g", c.Addr())
		r, _ := NewRing(pfx("10.0.0.0/29"), nil, grants(t, "10.0.0.0/29 v1 - B"))
		setRing(al, r)
		if _, _, err := al.Allocate("g", netip.Prefix{}); !errors.Is(err, ErrNoSpace) {
			t.Errorf("Allocate = %v, want ErrNoSpace", err)
		}
	})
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

	setRing(again, al.ring)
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
	r, _ := NewRing(whole, nil, []Grant{Seed(whole, host(1))})
	setRing(al, r)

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
	if al.IsFull() || al.SubnetsWithLastFree() != nil {
		t.Error("the allocator is full despite free addresses:", al.SubnetsWithLastFree())
	}

	gets("a", "", "10.32.0.13/28")
	gets("b", "", "10.32.0.14/28")
	gets("c", "", "")
	if got := al.SubnetsWithLastFree(); !al.IsFull() || fmt.Sprint(got) != "[10.32.0.8/30 10.32.0.8/31 10.32.0.0/29]" {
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
