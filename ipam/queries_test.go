package ipam

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// A caller that finds a subnet full can tell whether to wait, and for how long.
func TestNextReleaseIsTheEarliestHold(t *testing.T) {
	subnet := pfx("10.0.0.0/29")
	al := newAllocator(t, "10.0.0.0/29 v1 - A")
	var taken []netip.Addr
	for i := range 6 {
		if !al.HasFree(subnet) {
			t.Fatalf("full after %d addresses", i)
		}
		taken = append(taken, mustAllocate(t, al, fmt.Sprint(i), "").Addr())
	}
	if _, _, ok := al.NextRelease(subnet); ok || al.HasFree(subnet) {
		t.Fatal("a full subnet has an address that is free or on hold")
	}

	al.FreeAll(start.Add(time.Second), "0")
	al.FreeAll(start, "2")
	al.FreeAll(start.Add(time.Second), "4")
	if addr, at, ok := al.NextRelease(subnet); !ok || addr != taken[2] || !at.Equal(start.Add(Hold)) {
		t.Errorf("the next release is %v at %v, want %v after its hold", addr, at, taken[2])
	}
	// The third address is this subnet's broadcast address.
	if addr, _, _ := al.NextRelease(pfx("10.0.0.0/30")); addr != taken[0] {
		t.Errorf("the next release in the lower half is %v, want %v", addr, taken[0])
	}
	if addr, _, _ := al.NextRelease(pfx("10.0.0.4/30")); addr != taken[4] {
		t.Errorf("the next release in the upper half is %v, want %v", addr, taken[4])
	}
	if al.HasFree(subnet) {
		t.Error("an address on hold counts as free")
	}
}

func TestSharesOfASubnet(t *testing.T) {
	subnet := pfx("10.0.0.0/28")
	ring, _ := NewRing(subnet, nil, grants(t, `
		10.0.0.0/28 v1 - A
		10.0.0.4/30 v2 A B
		10.0.0.9/32 v2 A C
		10.0.0.15/32 v2 A D
		10.0.0.11/32 v2 A E
		10.0.0.13/32 v2 A E`))

	// Only a host with exactly one address that a container may have is asked for that address.
	for n, want := range map[int]bool{1: false, 2: false, 3: true, 4: false, 5: false, 6: false} {
		if one, ok := ring.Single(host(n), subnet); ok != want || (ok && one != pfx("10.0.0.9/32")) {
			t.Errorf("the single address of %s is %v, %t", letter(host(n)), one, ok)
		}
	}

	isB := func(o HostID) bool { return o == host(2) }
	for in, want := range map[string]float64{"10.0.0.0/28": 0.25, "10.0.0.0/29": 0.5, "10.0.0.8/29": 0, "10.9.0.0/24": 0} {
		if got := ring.Fraction(pfx(in), isB); got != want {
			t.Errorf("B owns %v of %s, want %v", got, in, want)
		}
	}
}

func TestOnlyShortagesAreRetried(t *testing.T) {
	for err, want := range map[error]bool{
		ErrNoSpace: true, ErrNotReady: true, ErrMayBeStale: true, errNoRange: false, &NotOwnedError{}: false,
	} {
		if got := IsRetryable(fmt.Errorf("allocate: %w", err)); got != want {
			t.Errorf("%v: retried: %t, want %t", err, got, want)
		}
	}
}

func TestUnconfirmedAndLostAddressesAreUnusable(t *testing.T) {
	u := UnusableAddrs{Unconfirmed: pfx("10.1.0.0/16"), Lost: []Allocation{{Addr: pfx("10.0.0.5/24")}}}
	for addr, want := range map[string]bool{"10.1.2.3": true, "10.0.0.5": true, "10.0.0.6": false} {
		if got := u.Contains(netip.MustParseAddr(addr)); got != want {
			t.Errorf("%s is unusable: %t, want %t", addr, got, want)
		}
	}
}

// Hosts plan the room in their oplogs by this estimate.
func TestBaseEstimatesItsEntries(t *testing.T) {
	if none := (*Base)(nil); none.Entries() != 0 || none.TakeoverEntries() != 0 {
		t.Error("no base takes entries")
	}
	block := Block{Prefix: pfx("10.0.0.0/25"), Owner: host(1), Version: 2}
	for _, n := range []int{1, 100, 1000} {
		base := &Base{Takeovers: make([]Takeover, n), Blocks: slices.Repeat([]Block{block}, n)}
		chunks := len(splitIntoChunks(host(1), Digest{}, base.encode(4)))
		if got := base.Entries(); got != chunks {
			t.Errorf("%d blocks and takeovers: %d entries are expected, and %d written", n, got, chunks)
		}
		without := (&Base{Blocks: base.Blocks}).Entries()
		if rest := chunks - without - base.TakeoverEntries(); rest < 0 || rest > 1 {
			t.Errorf("%d takeovers: %d entries are expected, and %d written", n, base.TakeoverEntries(), chunks-without)
		}
	}
}

// The oplog of a departed host is deleted once others have copied the facts that the ledger depends on. So those facts
// and the grants must yield the same ledger.
func TestLedgerNeedsOnlyWhatItDependsOn(t *testing.T) {
	w := threeOwners(t, 4)
	full := w.ledger(host(4))
	needed := slices.DeleteFunc(slices.Clone(w.facts), func(f Fact) bool {
		return f.Kind != FactGrant && f.Kind != FactAccept && !full.DependsOn(f)
	})
	if len(needed) == len(w.facts) {
		t.Error("the ledger depends on every fact")
	}

	got := newLedger(host(4), host(1), pfx("10.0.0.0/24"), needed)
	if show(got.Ring()) != show(full.Ring()) || !slices.Equal(got.Voters(), full.Voters()) {
		t.Errorf("voters %v and the ring\n%swant %v and\n%s", got.Voters(), show(got.Ring()), full.Voters(), show(full.Ring()))
	}

	for f, want := range map[*Fact]bool{
		{By: host(1), Kind: FactInit, SeedCount: 3}:            true,
		{By: host(2), Kind: FactInit, SeedCount: 3}:            false,
		{By: host(2), Kind: FactTakeoverCompleted, Serial: 1}:  false,
		{By: host(2), Kind: FactBase}:                          false,
		{By: host(9), Kind: FactVote, Vote: Vote{Instance: 1}}: false,
	} {
		if got := full.DependsOn(*f); got != want {
			t.Errorf("depends on %+v: %t, want %t", *f, got, want)
		}
	}
}

// A grant that takes several blocks may come from both halves of one that is too large.
func TestDonationUsesBothHalvesOfABlock(t *testing.T) {
	subnet := pfx("10.0.0.0/28")
	ring, _ := NewRing(subnet, nil, grants(t, "10.0.0.0/28 v1 - A"))
	d := donation{subnet: subnet, isUsed: none, maxAddrs: 16}
	d.addFreeBlock(subnet)
	if got := d.takeGrants(ring, host(1), host(2), 12); len(got) != 2 || addrCount(got[0].Prefix)+addrCount(got[1].Prefix) != 12 {
		t.Errorf("granted %v, want 12 addresses in two blocks", got)
	}
}
