package ipam

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"weft/dev/testenv"
	"weft/internal/prefixes"
)

// isKeeper reports whether host is a keeper as m sees it. The model's observers stand for ephemeral hosts too.
func (w *world) isKeeper(m, host *member) bool {
	return slices.Contains(m.led.Ring().Keepers(
		func(o HostID) bool { return !w.member(o).observer },
		func(o HostID) bool { return w.connected(m, w.member(o)) },
	), host.id)
}

// restock makes the requests that a router makes while no container waits, and reports whether any was granted.
func (w *world) restock(m *member, answered bool) (granted bool) {
	if !m.up || !m.proven || !m.led.Ring().Seeded() {
		return false
	}

	w.learnSubnets(m)
	for _, stock := range m.al.Preallocations(w.isKeeper(m, m), m.networks) {
		donors := m.al.Suppliers(stock)
		if stock.Purpose == ForGrowth {
			donors = m.led.Ring().DonorsWithSurplus(m.led.Ring().Donors(m.id, stock.Subnet), m.id, stock.Subnet)
		}

		supplies := func(o HostID) bool {
			d := w.member(o)
			if stock.Purpose != ForReserve {
				return w.give(d, m, stock.Subnet, answered)
			}
			w.learnSubnets(d)
			return w.connected(m, d) && d.proven && w.isKeeper(d, m) &&
				w.transfer(d, m, d.led.DonateReserves(m.id, d.al, []netip.Prefix{stock.Subnet}, 0), answered)
		}
		granted = (m.al.NeedsRefill(stock) && slices.ContainsFunc(donors, supplies)) || granted
	}
	return granted
}

// replicate gives each host the oplogs of the hosts that it reaches, and lets it accept its grants.
func (w *world) replicate() {
	for range 2 {
		for _, m := range w.members {
			for _, x := range w.members {
				if w.connected(m, x) {
					w.learn(m, x.id, x.disk.logs[x.id])
				}
			}
			w.refold(m)
			for _, g := range m.led.UnacceptedGrants() {
				w.write(m, Fact{By: m.id, Kind: FactAccept, Grant: g})
			}
		}
	}
}

// startContainer allocates an address as a router does, requesting space from reachable hosts if it has none.
func (w *world) startContainer(m *member, subnet netip.Prefix) bool {
	for w.allocate(m, subnet) != nil {
		w.replicate()
		if !slices.ContainsFunc(m.led.Ring().Donors(m.id, subnet), func(o HostID) bool {
			if one, ok := m.led.Ring().Single(o, subnet, m.al.InUse()...); ok {
				return w.give(w.member(o), m, one, true)
			}
			return w.give(w.member(o), m, subnet, true)
		}) {
			return false
		}
	}

	m.disk.saved = m.al.All()
	return true
}

// occupied counts the addresses in a subnet that are allocated or on hold on any host.
func (w *world) occupied(subnet netip.Prefix) (n uint64) {
	for _, m := range w.members {
		for _, e := range m.al.entries {
			if e.Addr.Masked() == w.subnetOf(subnet) && subnet.Contains(e.Addr.Addr()) {
				n++
			}
		}
	}
	return n
}

// After any history of joins, allocations and partitions, a healed mesh stops moving space. Then any one host may
// fail: the others still start 50 containers in each subnet (fewer in those below a /22) and have room for new
// networks, and a host that is only cut off starts containers in its own networks. For a network with a pool, its
// range counts as the subnet.
//
//weft:stage long-simulations
func TestModelSurvivesAnyOneHost(t *testing.T) {
	testenv.Slow(t)
	whole := pfx("10.0.0.0/17")
	subnets := []netip.Prefix{pfx("10.0.4.0/22"), pfx("10.0.16.0/21"), pfx("10.0.9.0/24"), pfx("10.0.127.0/25")}
	pools := []Pool{{pfx("10.0.10.0/24"), pfx("10.0.10.0/26")}, {pfx("10.0.12.0/23"), pfx("10.0.13.128/25")}}
	for _, p := range pools {
		subnets = append(subnets, p.Range)
	}

	rapid.Check(t, func(t *rapid.T) {
		w := &world{whole: whole, pools: pools, now: start, failed: t.Fatalf}
		join := func(ephemeral bool) {
			w.next++
			m := &member{id: host(len(w.members) + 1), proven: true, observer: ephemeral, disk: disk{logs: map[HostID]hostLog{}}}
			w.members = append(w.members, m)
			w.boot(m)
		}
		for _, ephemeral := range rapid.Permutation([]bool{false, false, true}).Draw(t, "ephemeral") {
			join(ephemeral)
		}
		first := w.members[0]
		w.write(first, Fact{By: first.id, Kind: FactGrant, Grant: Seed(whole, first.id)})

		pick := func() *member { return rapid.SampledFrom(w.members).Draw(t, "host") }
		for range rapid.IntRange(0, 25).Draw(t, "steps") {
			switch m := pick(); rapid.IntRange(0, 7).Draw(t, "step") {
			case 0:
				if len(w.members) < 7 {
					join(rapid.Bool().Draw(t, "ephemeral"))
				}
			case 1, 2: // a network is created or used, up to three quarters of its size
				s := rapid.SampledFrom(subnets).Draw(t, "subnet")
				m.networks, w.networks = append(m.networks, s), append(w.networks, w.subnetOf(s))
				for range rapid.SampledFrom([]int{0, 1, 20, 300}).Draw(t, "containers") {
					if w.occupied(s) >= prefixes.Size(s)*3/4 || !w.startContainer(m, s) {
						break
					}
				}
			case 3:
				for i, a := range m.al.All() {
					if i%3 > 0 {
						m.al.Free(w.now, a.Container, a.Addr.Addr())
					}
				}
				w.now = w.now.Add(time.Minute)
				m.al.Expire(w.now)
			case 4:
				m.side = 1 - m.side
			case 5:
				w.restock(m, rapid.Bool().Draw(t, "answered"))
			case 6:
				w.replicate()
			case 7: // a static IP in a network in which the host has its first grant
				if len(m.networks) > 0 {
					s := rapid.SampledFrom(m.networks).Draw(t, "network")
					subnet := w.subnetOf(s)
					a := rapid.SampledFrom(addrs(subnet)).Draw(t, "address")
					if m.al.usageIn(s, nil).Owned > 0 {
						// The claim may fail, because the address is in use or its owner is unreachable.
						_ = w.claim(m, netip.PrefixFrom(a, subnet.Bits()))
					}
				}
			}
		}

		for _, m := range w.members {
			m.side = 0
		}
		w.settle()
		w.checkAvailability(pick(), pick)
		w.check()
	})
}

// settle lets all hosts restock until none is granted anything.
func (w *world) settle() {
	for range 20 {
		granted := false
		for _, m := range w.members {
			w.replicate()
			granted = w.restock(m, true) || granted
		}
		if !granted {
			return
		}
	}
	w.failed("space keeps moving:\n%s", w.dump())
}

// checkAvailability cuts off a host, which to the others is the same as its death.
func (w *world) checkAvailability(lost *member, pick func() *member) {
	lost.side = 1
	survivors := slices.DeleteFunc(slices.Clone(w.members), func(m *member) bool { return m == lost })
	var unassigned float64
	for _, m := range survivors {
		unassigned += m.al.usageIn(w.whole, w.networks).freeCount()
	}
	if unassigned < addrCount(w.whole)/32 {
		w.failed("without %s, only %v addresses are left for new networks", letter(lost.id), unassigned)
	}

	busy := pick() // it and one other survivor share the containers
	all := []netip.Prefix{w.whole}
	for _, m := range w.members {
		all = append(all, m.networks...)
	}
	for _, s := range prefixes.Sorted(all) {
		for i := range int(min(50*prefixes.Size(s)/1024, 50)) {
			m := survivors[i%len(survivors)]
			if busy != lost && i%4 > 0 {
				m = busy
			}
			if !w.startContainer(m, s) {
				w.failed("without %s, container %d in %v waits on %s:\n%s", letter(lost.id), i, s, letter(m.id), show(m.led.Ring()))
			}
		}
	}

	for _, s := range prefixes.Sorted(append(slices.Clone(lost.networks), w.whole)) {
		// A host that uses most of a subnet can have filled its part, if no other has space to spare.
		if w.occupied(s) < prefixes.Size(s)/2 && !w.startContainer(lost, s) {
			w.failed("%s is cut off, and has no address in %v:\n%s", letter(lost.id), s, show(lost.led.Ring()))
		}
	}
}

func TestKeepers(t *testing.T) {
	ring, _ := NewRing(pfx("10.32.0.0/12"), nil, grants(t, `
		10.32.0.0/12 v1 - C
		10.46.0.0/16 v2 C E
		10.47.255.0/24 v2 C D
		10.47.254.0/24 v2 C B
		10.47.253.0/24 v2 C A`))

	for _, tc := range []struct{ name, unwilling, unreachable, want string }{
		{"the largest owners, then the lowest ID", "", "", "CEA"},
		{"an ephemeral first host", "C", "", "EAB"},
		{"a host with a reserve stays while unreachable", "", "CE", "CEA"},
		{"an unreachable host without a reserve is skipped", "", "A", "CEB"},
	} {
		notIn := func(s string) func(HostID) bool {
			return func(o HostID) bool { return !slices.Contains([]byte(s), letter(o)[0]) }
		}
		got := ""
		for _, o := range ring.Keepers(notIn(tc.unwilling), notIn(tc.unreachable)) {
			got += letter(o)
		}
		if got != tc.want {
			t.Errorf("%s: %s, want %s", tc.name, got, tc.want)
		}
	}
}

// Containers of the default subnet stay out of a keeper's reserve, and of what it has left in a removed network.
func TestMinorOwnerFillsItsHighestBlockFirst(t *testing.T) {
	whole := pfx("10.32.0.0/12")
	ring, _ := NewRing(whole, nil, grants(t, `
		10.32.0.0/12 v1 - A
		10.32.5.224/27 v2 A B
		10.46.0.0/16 v2 A B
		10.47.255.0/24 v2 A B`))
	for owner, want := range map[HostID]string{host(1): "10.32.0.1/12", host(2): "10.47.255.0/12"} {
		al := NewAllocator(owner, whole, netip.Prefix{})
		setRing(al, ring)
		if a, _, err := al.Allocate("c", netip.Prefix{}); err != nil || a.Addr != pfx(want) {
			t.Errorf("%s allocates %v, %v; want %s", letter(owner), a.Addr, err, want)
		}
	}
}

// A network that exists on more hosts than it has first grants leaves the keepers their minimum.
func TestFirstGrantsSpareTheReserves(t *testing.T) {
	whole, subnet := pfx("10.32.0.0/12"), pfx("10.33.0.0/22")
	all := grants(t, `
		10.32.0.0/12 v1 - A
		10.33.1.0/25 v2 A B
		10.33.2.0/25 v2 A C`)
	ring, _ := NewRing(whole, nil, all)

	for n := MaxKeepers + 1; n <= 100; n++ {
		al := NewAllocator(host(n), whole, netip.Prefix{})
		setRing(al, ring)
		suppliers := al.Suppliers(Preallocation{subnet, ForNetwork})
		if len(suppliers) == 0 {
			t.Fatalf("host %d gets no first grant", n)
		}
		all = append(all, Donate(ring, suppliers[0], host(n), none, subnet)...)
		ring, _ = NewRing(whole, nil, all)
	}

	for n := 1; n <= MaxKeepers; n++ {
		if has := ring.addrsByOwner(subnet)[host(n)]; has < ring.lowWater(subnet) {
			t.Errorf("keeper %d has %v addresses left", n, has)
		}
	}
}
