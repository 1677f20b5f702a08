package ipam

import (
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"weft/dev/testenv"
	"weft/internal/prefixes"
)

// seededWorld returns hosts of which the first owns the whole range.
func seededWorld(hosts int, failed func(string, ...any)) *world {
	w := &world{whole: pfx("10.0.0.0/17"), now: start, failed: failed}
	for i := range hosts {
		w.members = append(w.members, &member{id: host(i + 1), proven: true, disk: disk{logs: map[HostID]hostLog{}}})
		w.boot(w.members[i])
	}
	w.write(w.members[0], Fact{By: host(1), Kind: FactGrant, Grant: Seed(w.whole, host(1))})
	return w
}

// Whichever hosts have a network, no grant or reserve takes the addresses that users keep for static IPs. So those
// work while every host is down but the user's and the one that has always owned them.
func TestModelLeavesRoomForStaticIPs(t *testing.T) {
	testenv.Slow(t)
	rapid.Check(t, func(t *rapid.T) {
		w := seededWorld(rapid.IntRange(2, 5).Draw(t, "hosts"), t.Fatalf)
		pool := rapid.SampledFrom([]Pool{
			{pfx("10.0.9.0/24"), pfx("10.0.9.0/24")},
			{pfx("10.0.4.0/22"), pfx("10.0.4.0/22")},
			{pfx("10.0.9.0/24"), pfx("10.0.9.0/26")},
			{pfx("10.0.9.0/24"), pfx("10.0.9.128/25")},
			{pfx("10.0.4.0/22"), pfx("10.0.5.0/24")},
		}).Draw(t, "network")
		w.networks, w.pools = []netip.Prefix{pool.Subnet}, []Pool{pool}
		first, user := w.members[0], rapid.SampledFrom(w.members).Draw(t, "user")
		for _, m := range w.members {
			if m == user || rapid.Bool().Draw(t, "has the network") {
				m.networks = []netip.Prefix{pool.Range}
			} else if m != first {
				m.legacy = rapid.Bool().Draw(t, "earlier release")
			}
		}
		w.settle()

		for range rapid.IntRange(0, 3).Draw(t, "containers") {
			if !w.startContainer(user, pool.Range) {
				t.Fatalf("%s has no address in %v:\n%s", letter(user.id), pool.Range, show(user.led.Ring()))
			}
			w.settle()
		}
		if first.al.usageIn(pool.Range, nil).freeCount() == 0 {
			t.Fatalf("the owner has kept nothing of %v:\n%s", pool.Range, show(first.led.Ring()))
		}

		for _, m := range w.members {
			m.up = m == first || m == user
		}
		all := addrs(pool.Subnet)
		static := slices.Concat(all[1:16], all[len(all)-16:len(all)-1],
			slices.DeleteFunc(slices.Clone(all[16:len(all)-16]), pool.Range.Contains))
		static = slices.DeleteFunc(static, func(a netip.Addr) bool { return user.al.Used(netip.PrefixFrom(a, 32)) })
		for _, a := range static {
			if o := first.led.Ring().Owner(a); o != first.id {
				t.Fatalf("%v was granted to %s:\n%s", a, letter(o), show(first.led.Ring()))
			}
		}

		a := rapid.SampledFrom(static).Draw(t, "static IP")
		if err := w.claim(user, netip.PrefixFrom(a, pool.Subnet.Bits())); err != nil {
			t.Fatal(err)
		}
	})
}

// An earlier release requests space in the whole subnet, although its network has a range.
func TestSupplyPrefersThePool(t *testing.T) {
	w := seededWorld(2, t.Fatalf)
	first, old, pool := w.members[0], w.members[1], Pool{pfx("10.0.9.0/24"), pfx("10.0.9.64/28")}
	w.networks, w.pools, old.legacy = []netip.Prefix{pool.Subnet}, []Pool{pool}, true
	w.replicate()

	w.give(first, old, pool.Subnet, true)
	if got := old.led.Usable(); len(got) != 1 || !prefixes.Contains(pool.Range, got[0]) {
		t.Errorf("the first grant is %v, want a part of %v", got, pool.Range)
	}

	// A host whose network has no range is not limited to another host's.
	for w.give(first, old, pool.Subnet, true) {
	}
	if n := old.al.usageIn(pool.Subnet, nil).Owned; n < 250 {
		t.Errorf("a host obtains only %d addresses of %v", n, pool.Subnet)
	}
}

func TestPoolDoesNotConfineTheDefaultSubnet(t *testing.T) {
	whole, part := pfx("10.32.0.0/12"), pfx("10.32.5.0/24")
	al := NewAllocator(host(1), whole, netip.Prefix{})
	al.SetPools([]Pool{{whole, part}})
	want := []Preallocation{{whole, ForReserve}, {part, ForReserve}, {whole, ForGrowth}, {part, ForNetwork}}
	if got := al.Preallocations(true, []netip.Prefix{part}); !slices.Equal(got, want) {
		t.Errorf("Preallocations = %v, want %v", got, want)
	}
}
