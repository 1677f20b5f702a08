package ipam

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func prefixList(s string) (all []netip.Prefix) {
	for p := range strings.FieldsSeq(s) {
		all = append(all, pfx(p))
	}
	return all
}

// claimAll gives each address to a container as a static IP.
func claimAll(t *testing.T, al *Allocator, addrs string) {
	t.Helper()
	for _, addr := range prefixList(addrs) {
		if _, _, err := al.Claim(addr.String(), addr); err != nil {
			t.Fatal(err)
		}
	}
}

// Hosts of different releases must agree on these sizes, or free space moves in a circle.
func TestSizesOfGrantsAndReserves(t *testing.T) {
	ring := newAllocator(t, "10.0.0.0/12 v1 - A\n10.1.0.0/22 v2 A B\n10.1.4.0/24 v2 A B").ring
	for subnet, want := range map[string]string{ // a first grant, a reserve, its low-water mark and its smallest block
		"10.0.0.0/28": "4 4 2 1",
		"10.0.0.0/24": "4 32 16 2",
		"10.0.0.0/22": "16 128 64 8",
		"10.0.0.0/20": "64 256 128 16",
		"10.0.0.0/16": "256 4096 2048 256",
		"10.0.0.0/8":  "256 65536 32768 4096",
	} {
		p := pfx(subnet)
		expect(t, subnet, fmt.Sprint(ring.grantLimit(host(3), p, nil), ring.reserveSize(p), ring.lowWater(p), ring.smallestReserveBlock(p)), want)
	}
	expect(t, "a later grant", ring.grantLimit(host(2), pfx("10.1.0.0/16"), nil), 1024)
	expect(t, "beside a narrower subnet", ring.grantLimit(host(2), pfx("10.1.0.0/16"), prefixList("10.1.0.0/23")), 512)
}

// A host stocks the subnets that it serves or may need, and none that no other host could supply.
func TestWhereAHostKeepsSpace(t *testing.T) {
	const subnet, poolRange = "10.0.1.0/24", "10.0.1.128/25"
	pool := []Pool{{pfx(subnet), pfx(poolRange)}}
	for name, tc := range map[string]struct {
		keeper                               bool
		pools                                []Pool
		inUse, networks, allocate, claim     string
		wantReserve, wantGrowth, wantNetwork string // besides the range itself
	}{
		"nothing":               {},
		"another host's subnet": {inUse: subnet},
		"a keeper":              {keeper: true, inUse: subnet + " 10.0.2.0/30 10.0.3.0/31 10.9.0.0/24", wantReserve: subnet + " 10.0.2.0/30"},
		"a keeper of a pool":    {keeper: true, inUse: subnet, pools: pool, wantReserve: poolRange},
		"a pool of the range":   {keeper: true, pools: []Pool{{pfx("10.0.0.0/16"), pfx(poolRange)}}, wantReserve: poolRange},
		"a pool of everything":  {keeper: true, inUse: subnet, pools: []Pool{{pfx(subnet), pfx(subnet)}}, wantReserve: subnet},
		"an unused network":     {networks: subnet + " 10.9.0.0/24 10.0.0.0/16", wantNetwork: subnet},
		"a network in use":      {networks: subnet, allocate: subnet + " " + subnet, wantGrowth: subnet},
		"only a static IP":      {networks: subnet, claim: "10.0.1.200/24", wantNetwork: subnet},
		"an unused pool":        {networks: poolRange, pools: pool, claim: "10.0.1.5/24", wantNetwork: poolRange},
		"a pool in use":         {networks: poolRange + " " + poolRange, pools: pool, claim: "10.0.1.200/24", wantGrowth: poolRange},
	} {
		al := newAllocator(t, "10.0.0.0/16 v1 - A")
		al.SetInUse(prefixList(tc.inUse))
		al.SetPools(tc.pools)
		claimAll(t, al, tc.claim)
		for i, p := range strings.Fields(tc.allocate) {
			mustAllocate(t, al, fmt.Sprint(i), p)
		}

		var want []Preallocation
		if tc.keeper {
			tc.wantReserve = "10.0.0.0/16 " + tc.wantReserve
		}
		for i, subnets := range []string{tc.wantReserve, "10.0.0.0/16 " + tc.wantGrowth, tc.wantNetwork} {
			for _, p := range prefixList(subnets) {
				want = append(want, Preallocation{p, ForReserve + Purpose(i)})
			}
		}
		expect(t, name, fmt.Sprint(al.Preallocations(tc.keeper, prefixList(tc.networks))), fmt.Sprint(want))
	}
}

// A host asks for more before it runs out. The low-water mark of a /24 is 16 addresses.
func TestWhenAStockIsRefilled(t *testing.T) {
	subnet := pfx("10.0.0.0/24")
	for _, tc := range []struct {
		owned                    string
		used                     int
		reserve, growth, network bool
	}{
		{"10.0.1.0/28", 0, true, true, true},
		{"10.0.0.64/28", 0, false, false, false},
		{"10.0.0.64/28", 7, true, false, false},
		{"10.0.0.64/28", 8, true, true, false},
		{"10.0.0.64/26", 48, false, false, false},
		{"10.0.0.64/26", 49, true, true, false},
	} {
		al := newAllocator(t, "10.0.0.0/16 v1 - B\n"+tc.owned+" v2 B A")
		for i := range tc.used {
			mustAllocate(t, al, fmt.Sprint(i), subnet.String())
		}
		for purpose, want := range map[Purpose]bool{ForReserve: tc.reserve, ForGrowth: tc.growth, ForNetwork: tc.network} {
			expect(t, fmt.Sprintf("%d of %s are used, purpose %d", tc.used, tc.owned, purpose), al.NeedsRefill(Preallocation{subnet, purpose}), want)
		}
	}
}

// Addresses on hold count as used, and those of a narrower subnet count only there.
func TestUsageBySubnet(t *testing.T) {
	al := newAllocator(t, "10.0.0.0/24 v1 - B\n10.0.0.0/25 v2 B A")
	mustAllocate(t, al, "narrow", "10.0.0.16/28")
	mustAllocate(t, al, "held", "10.0.0.32/28")
	al.FreeAll(start, "held")
	claimAll(t, al, "10.0.0.127/24 10.0.0.64/24")
	expect(t, "usage", fmt.Sprint(al.Usage()), "[{10.0.0.0/24 112 3} {10.0.0.16/28 16 1}]")

	expect(t, "a /64 saturates", newAllocator(t, "fd00::/64 v1 - A").Usage()[0].Owned, math.MaxUint64)
	expect(t, "a /65 does not", newAllocator(t, "fd00::/65 v1 - A").Usage()[0].Owned, 1<<63)
}

// Requests go to the hosts that can spare something, largest first.
func TestWhoSuppliesAStock(t *testing.T) {
	subnet := pfx("10.0.0.0/24")
	// A has 192 addresses, B 20, C 18, D 17, E 4, F 3 and G 2.
	al := newAllocator(t, `10.0.0.0/24 v1 - A
		10.0.0.0/28 v2 A B
		10.0.0.48/30 v2 A B
		10.0.0.16/28 v2 A C
		10.0.0.52/31 v2 A C
		10.0.0.32/28 v2 A D
		10.0.0.54/32 v2 A D
		10.0.0.56/30 v2 A E
		10.0.0.60/31 v2 A F
		10.0.0.55/32 v2 A F
		10.0.0.62/31 v2 A G`)
	expect(t, "the suppliers of A", lettersOf(al.Suppliers(Preallocation{subnet, ForGrowth})), "BCDE")
	al.self = host(7)
	for purpose, want := range map[Purpose]string{ForReserve: "ABC", ForGrowth: "ABCDE", ForNetwork: "ABDE"} {
		expect(t, fmt.Sprint("purpose ", purpose), lettersOf(al.Suppliers(Preallocation{subnet, purpose})), want)
	}

	ring := al.ring
	expect(t, "more than twice as much", lettersOf(ring.DonorsWithSurplus(hostsOf("FEDA"), host(7), subnet)), "DA")
	expect(t, "four times a grant", lettersOf(ring.AmpleFirst(hostsOf("EDFB"), host(7), subnet)), "DBEF")
	expect(t, "exactly four times", lettersOf(ring.AmpleFirst(hostsOf("EC"), host(7), pfx("10.0.0.0/27"))), "CE")
	expect(t, "keepers", lettersOf(ring.Keepers(among("ACEFG"), among("FG"))), "ACF")
	expect(t, "equal draws", lettersOf(ring.ShuffledDonors(host(2), subnet, func() float64 { return 0.5 })), "ACDEFG")

	draws := []float64{0.99, 0.01}
	draw := func() (next float64) {
		next, draws = draws[0], draws[1:]
		return next
	}
	expect(t, "a lucky draw", lettersOf(ring.ShuffledDonors(host(1), pfx("10.0.0.0/27"), draw)), "CB")
}

// A grants a keeper a reserve only from its own surplus, and only from a subnet's pools if it has any.
func TestWhatAKeeperIsGranted(t *testing.T) {
	const subnet = "10.0.0.0/25" // whose reserve has 16 addresses
	pools := []Pool{{pfx(subnet), pfx("10.0.0.0/27")}, {pfx(subnet), pfx("10.0.0.32/27")}}
	for name, tc := range map[string]struct {
		script, to, subnet string
		pools              []Pool
		want               string
	}{
		"a reserve":             {to: "D", subnet: subnet, want: "10.0.0.112/28 v2 A D"},
		"host bits":             {to: "D", subnet: "10.0.0.1/25", want: "10.0.0.112/28 v2 A D"},
		"to itself":             {to: "A", subnet: subnet},
		"to nobody":             {subnet: subnet},
		"another's subnet":      {to: "D", subnet: "10.0.0.128/25"},
		"a small surplus":       {script: "give 10.0.0.0/26 v2 A B; give 10.0.0.64/27 v2 A B; give 10.0.0.96/28 v2 A B", to: "D", subnet: subnet, want: "10.0.0.120/29 v2 A D"},
		"no surplus":            {script: "give 10.0.0.0/26 v2 A B; give 10.0.0.64/27 v2 A B; give 10.0.0.96/28 v2 A B; give 10.0.0.112/29 v2 A B", to: "D", subnet: subnet},
		"a keeper that returns": {script: "decide A 1 take DA", to: "D", subnet: subnet, want: "10.0.0.112/28 v24577 A D"},
		"the first pool":        {to: "D", subnet: subnet, pools: pools, want: "10.0.0.28/30 v2 A D"},
		"that one is stocked":   {script: "give 10.0.0.4/31 v2 A D", to: "D", subnet: subnet, pools: pools, want: "10.0.0.60/30 v2 A D"},
		"that one is exhausted": {script: "give 10.0.0.0/27 v2 A B", to: "D", subnet: subnet, pools: pools, want: "10.0.0.60/30 v2 A D"},
		"all are exhausted":     {script: "give 10.0.0.0/26 v2 A B", to: "D", subnet: subnet, pools: pools},
	} {
		l := scriptedLedger(t, "A", dividedRange+tc.script)
		al := NewAllocator(host(1), l.wholeRange, netip.Prefix{})
		al.SetSpace(l.Ring(), l.Usable())
		al.SetPools(tc.pools)
		expect(t, name, showGrants(l.donateReserve(hostOf(tc.to), al, pfx(tc.subnet))), tc.want)
	}
}

// One request for several reserves never grants an address twice, whichever subnets it names.
func TestSeveralReserves(t *testing.T) {
	const low, high = "10.0.0.28/30 v2 A D", "10.0.0.124/30 v2 A D"
	for name, tc := range map[string]struct {
		script, subnets string
		enough          int
		want            []string
	}{
		"two subnets":        {"", "10.0.0.0/27 10.0.0.96/27", 8, []string{low, high}},
		"one subnet twice":   {"", "10.0.0.0/27 10.0.0.0/27", 8, []string{low}},
		"a wider subnet":     {"", "10.0.0.96/27 10.0.0.0/25 10.0.0.0/27", 8, []string{high, low}},
		"another's subnet":   {"", "10.0.0.128/25 10.0.0.0/27", 8, []string{low}},
		"no room in oplogs":  {"", "10.0.0.0/27 10.0.0.96/27", 0, []string{low}},
		"a repeated request": {"grant 10.0.0.28/30 v2 A D", "10.0.0.0/27 10.0.0.96/27", 8, []string{high}},
		"a used-up reserve":  {"give 10.0.0.0/30 v2 A D", "10.0.0.0/27", 8, []string{low}},
	} {
		l := scriptedLedger(t, "A", dividedRange+tc.script)
		al := NewAllocator(host(1), l.wholeRange, netip.Prefix{})
		al.SetSpace(l.Ring(), l.Usable())

		var got []string
		for _, g := range l.DonateReserves(hostOf("D"), al, prefixList(tc.subnets), tc.enough) {
			got = append(got, showGrants([]Grant{g}))
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

// Users put static IPs at the ends of a subnet, so grants avoid those of every subnet around them that can spare them.
func TestEndsOfSubnets(t *testing.T) {
	for _, tc := range []struct{ subnet, inUse, want string }{
		{"10.0.0.0/25", "", "[]"},
		{"10.0.0.0/24", "10.0.1.0/24", "[10.0.0.0/28 10.0.0.240/28]"},
		{"10.0.0.0/25", "10.0.0.0/23", "[10.0.0.0/28 10.0.1.240/28]"},
		{"fd00::/120", "", "[fd00::/124 fd00::f0/124]"},
	} {
		expect(t, tc.subnet, fmt.Sprint(subnetEnds(pfx(tc.subnet), prefixList(tc.inUse))), tc.want)
	}
}

// No ordinary grant may get a version that is reserved for takeovers.
func TestVersionsSkipThoseOfTakeovers(t *testing.T) {
	for v, want := range map[uint32]uint32{1: 2, takeoverStep - 1: takeoverStep + 1, takeoverStep: takeoverStep + 1} {
		expect(t, fmt.Sprint("after ", v), nextVersion(v), want)
	}
	expect(t, "no grant is a takeover", Grant{}.Takeover(), false)
}

// Even with the most voters, each seed host gets a share, and the shares make up the range.
func TestEverySeedHostGetsAShare(t *testing.T) {
	whole := pfx("10.0.0.0/16")
	for count, smallest := range map[int]float64{8: 2.0 / 16, 9: 3.0 / 32, 17: 3.0 / 64, MaxVoters: 2.0 / 64} {
		var hosts []HostID
		for i := range count {
			hosts = append(hosts, host(i+1))
		}
		ring, _ := NewRing(whole, nil, seedGrants(whole, hosts))
		shares, total := ring.Shares(), 0.0
		for _, s := range shares {
			total += s.Fraction
		}
		expect(t, fmt.Sprint(count, " hosts"), fmt.Sprint(len(shares), total, shares[len(shares)-1].Fraction), fmt.Sprint(count, 1, smallest))
	}
}
