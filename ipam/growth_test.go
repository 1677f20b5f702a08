package ipam

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"weft/internal/prefixes"
)

// fleet is a set of hosts that all know all grants.
type fleet struct {
	t      *testing.T
	whole  netip.Prefix
	grants []Grant
	ring   *Ring
	hosts  map[HostID]*Allocator
	given  map[netip.Addr]bool
}

func newFleet(t *testing.T) *fleet {
	f := &fleet{t: t, whole: pfx("10.32.0.0/12"), hosts: map[HostID]*Allocator{}, given: map[netip.Addr]bool{}}
	f.add(Seed(f.whole, owner1000(1)))
	return f
}

func (f *fleet) add(gs ...Grant) {
	f.grants = append(f.grants, gs...)
	f.ring, _ = NewRing(f.whole, nil, f.grants)
}

func (f *fleet) allocator(o HostID) *Allocator {
	if f.hosts[o] == nil {
		f.hosts[o] = NewAllocator(o, f.whole, netip.Prefix{})
	}
	setRing(f.hosts[o], f.ring)
	return f.hosts[o]
}

// request has a host request space from the largest owners, until one grants some.
func (f *fleet) request(o HostID, subnet netip.Prefix) {
	for _, donor := range f.ring.Donors(o, subnet) {
		if gs := Donate(f.ring, donor, o, f.allocator(donor).Used, subnet); len(gs) > 0 {
			f.add(gs...)
			return
		}
	}
	f.t.Fatalf("%v gets no space in %v", o, subnet)
}

func (f *fleet) allocate(o HostID, subnet netip.Prefix, n int) {
	al := f.allocator(o)
	for range n {
		a, _, err := al.Allocate(fmt.Sprint(len(f.given)), subnet)
		if err != nil || f.given[a.Addr.Addr()] {
			f.t.Fatalf("%v allocated %v, %v; want an unused address", o, a.Addr, err)
		}
		f.given[a.Addr.Addr()] = true
	}
}

// 1,000 workers join, offer to vote, use a few addresses and vanish while on probation.
//
//weft:stage long-simulations
func TestThousandWorkersVanish(t *testing.T) {
	const workers = 1000
	f := newFleet(t)
	first := owner1000(1)
	env := Inputs{Hosts: []HostID{first}, Start: true, WasReset: func(HostID) bool { return false }}
	env.OnProbation = func(o HostID) bool { return o != first }
	var facts []Fact

	// settle has the first host write all that it has to, while only it and one worker are alive.
	settle := func(worker HostID) *Ledger {
		env.Alive = func(o HostID) bool { return o == first || o == worker }
		env.Dead = func(o HostID) bool { return !env.Alive(o) }
		all := slices.Clone(facts)
		for _, g := range f.grants {
			all = append(all, Fact{By: first, Kind: FactGrant, Grant: g})
		}
		for range 10 {
			l := newLedger(first, first, f.whole, all)
			next := l.Next(env)
			if len(next) == 0 {
				return l
			}
			all, facts = append(all, next...), append(facts, next...)
		}
		t.Fatal("the first host does not stop writing")
		return nil
	}

	for n := range workers {
		w := owner1000(n + 2)
		f.add(Donate(f.ring, first, w, none, f.whole)...)
		if len(f.grants) != n+2 {
			t.Fatalf("worker %d did not get exactly one block", n)
		}
		f.allocate(w, f.whole, 3)
		env.Hosts, facts = append(env.Hosts, w), append(facts, Fact{By: w, Kind: FactCandidacy, Serial: 1})
		if n%100 == 0 {
			settle(w)
		}
	}
	for _, g := range f.grants[1:] {
		if g.Prefix.Bits() != 24 || !prefixes.Contains(pfx("10.44.0.0/14"), g.Prefix) {
			t.Fatalf("%v is not a /24 in the top quarter", g)
		}
	}

	f.allocate(first, f.whole, 100)
	env.RequestedTakeover = Proposal{Op: OpTake, Hosts: []HostID{owner1000(2), first}}
	if l := settle(HostID{}); !slices.Equal(l.Voters(), []HostID{first}) || !l.Removed()[owner1000(2)] {
		t.Errorf("voters %v, removed %v; want only the first host as voter, and the second removed",
			l.Voters(), l.Removed())
	}
}

func TestManyHostsShareSmallSubnets(t *testing.T) {
	for subnet, hosts := range map[string]int{"10.33.0.0/22": 200, "10.33.0.0/24": 100} {
		f := newFleet(t)
		for n := range hosts {
			f.request(owner1000(n+2), pfx(subnet))
			f.allocate(owner1000(n+2), pfx(subnet), 1)
		}
	}
}

// A host that requests space whenever it is low never runs out, and needs few requests.
func TestGrantsGrowAheadOfUse(t *testing.T) {
	for subnet, containers := range map[string]int{"10.32.0.0/12": 1500, "10.33.0.0/22": 100} {
		f := newFleet(t)
		w := owner1000(2)
		f.request(w, pfx(subnet))
		for range containers {
			f.allocate(w, pfx(subnet), 1)
			usage := f.allocator(w).Usage()
			if u := usage[len(usage)-1]; u.Subnet != pfx(subnet) || (u.Owned > 256 && u.Owned > 4*u.Used) {
				t.Fatalf("usage in %s = %+v, want at most 256 addresses or four times those used", subnet, u)
			} else if u.Low() {
				f.request(w, pfx(subnet))
			}
		}
		if n := len(f.grants) - 1; n != 5 {
			t.Errorf("%d containers in %s took %d grants, want 5", containers, subnet, n)
		}
	}
}

func TestAmpleDonorsComeFirst(t *testing.T) {
	r, _ := NewRing(pfx("10.32.0.0/12"), nil, grants(t, "10.32.0.0/12 v1 - A\n10.47.255.0/24 v2 A B"))
	if got := r.AmpleFirst([]HostID{host(2), host(1)}, host(3), r.Whole()); !slices.Equal(got, []HostID{host(1), host(2)}) {
		t.Errorf("AmpleFirst = %v, want A before B", got)
	}
}
