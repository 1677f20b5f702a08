package networks

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

var (
	pfx      = netip.MustParsePrefix
	whole    = pfx("10.32.0.0/12")
	one, two = peer.ID{1}, peer.ID{2}
)

func empty(whole netip.Prefix) Space {
	return Space{Range: whole, Default: whole, Reachable: []netip.Prefix{whole}, Occupied: func(netip.Prefix) bool { return false }}
}

func assign(t *testing.T, r Registry, name string, s Space) netip.Prefix {
	t.Helper()
	p, err := r.Assign(name, s)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestAssign(t *testing.T) {
	// Hosts of different versions must derive the same subnet from a name.
	first := pfx("10.40.180.0/22")
	if got := assign(t, nil, "prod", empty(whole)); got != first {
		t.Fatalf("prod gets %v, want %v", got, first)
	}

	half := netip.PrefixFrom(first.Addr(), 13).Masked()
	for what, change := range map[string]func(*Space, Registry){
		"in use":                func(s *Space, _ Registry) { s.InUse = []netip.Prefix{whole, first} },
		"partly in use":         func(s *Space, _ Registry) { s.InUse = []netip.Prefix{netip.PrefixFrom(first.Addr(), 28)} },
		"inside a wider subnet": func(s *Space, _ Registry) { s.InUse = []netip.Prefix{half} },
		"in the default subnet": func(s *Space, _ Registry) { s.Default = half },
		"occupied":              func(s *Space, _ Registry) { s.Occupied = first.Overlaps },
		"another network's":     func(_ *Space, r Registry) { r[two] = []payload.Network{{Name: "other", Subnet: first}} },
		"an unreachable host's": func(s *Space, _ Registry) { s.Reachable = []netip.Prefix{pfx("10.33.0.0/20")} },
	} {
		s := empty(whole)
		r := Registry{}
		change(&s, r)
		if got := assign(t, r, "prod", s); got == first || got.Bits() != 22 || !whole.Contains(got.Addr()) {
			t.Errorf("its first choice is %s, and it gets %v", what, got)
		}
	}

	space := empty(whole)
	space.Reachable = nil
	if got := assign(t, nil, "prod", space); got != first {
		t.Errorf("with no owner reachable: %v", got)
	}

	named := Registry{two: {{Name: "prod", Subnet: pfx("10.33.0.0/24")}}}
	if got := assign(t, named, "prod", space); got != pfx("10.33.0.0/24") {
		t.Errorf("a name in use gets %v", got)
	}
	if _, err := named.Assign(strings.Repeat("n", 256), space); err == nil {
		t.Error("a name that cannot be announced gets a subnet")
	}
}

// Every subnet of a range is assigned once, and then the error says what to do.
func TestAssignUntilFull(t *testing.T) {
	for text, want := range map[string]int{"10.9.0.0/16": 256, "10.9.0.0/20": 16, "10.9.8.0/24": 16, "10.9.8.0/28": 4, "10.9.8.0/30": 0} {
		r := Registry{}
		s := empty(pfx(text))
		for i := range want {
			name := fmt.Sprint("net", i)
			p := assign(t, r, name, s)
			if !s.Range.Contains(p.Addr()) || slices.ContainsFunc(r[one], func(n payload.Network) bool { return n.Subnet.Overlaps(p) }) {
				t.Fatalf("%s: %s gets %v", text, name, p)
			}
			r[one] = append(r[one], payload.Network{Name: name, Subnet: p})
		}

		if p, err := r.Assign("last", s); err == nil || !strings.Contains(err.Error(), "has no free") {
			t.Errorf("%s: after %d networks: %v, %v", text, want, p, err)
		}
	}
}

// A network that changes its subnet is deleted before it is set again.
func TestKind(t *testing.T) {
	old := payload.Network{Name: "b", Subnet: pfx("10.32.4.0/22"), Assigned: true}
	moved := payload.Network{Name: "b", Subnet: pfx("10.33.0.0/24")}
	drafts, err := Kind.Drafts(map[payload.Network]bool{old: true}, map[payload.Network]bool{moved: true})
	var got []string
	for _, d := range drafts {
		op, n, err := Kind.Parse(d.Payload)
		got = append(got, fmt.Sprint(d.Kind == oplog.KindNetwork, op, n, err))
	}
	want := []string{fmt.Sprint(true, payload.Delete, old, nil), fmt.Sprint(true, payload.Set, moved, nil)}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestConflicts(t *testing.T) {
	explicit := func(name, subnet string) payload.Network { return payload.Network{Name: name, Subnet: pfx(subnet)} }
	assigned := func(name, subnet string) payload.Network {
		return payload.Network{Name: name, Subnet: pfx(subnet), Assigned: true}
	}

	for _, tt := range []struct {
		here, there payload.Network
		want        string
		problem     bool
	}{
		{here: assigned("a", "10.32.4.0/22"), there: explicit("a", "10.32.4.0/22")},
		{here: assigned("a", "10.32.4.0/22"), there: assigned("b", "10.32.12.0/22")},
		{assigned("a", "10.32.4.0/22"), assigned("a", "10.32.12.0/22"), "the network a is split: its subnet is 10.32.4.0/22 here but 10.32.12.0/22 on host2", true},
		{explicit("a", "10.32.4.0/22"), assigned("b", "10.32.4.0/22"), "the networks a, b share the subnet 10.32.4.0/22 and are not isolated", true},
		{explicit("prod", "10.32.0.0/12"), explicit("weft", "10.32.0.0/12"), "the networks prod, weft share the subnet 10.32.0.0/12 and are not isolated", true},
		{explicit("a", "10.33.0.0/24"), explicit("b", "10.33.0.0/24"), "the networks a, b share the subnet 10.33.0.0/24 and are not isolated", false},
	} {
		got := Registry{one: {tt.here}, two: {tt.there}}.Conflicts(one, whole, func(id peer.ID) string { return fmt.Sprint("host", id[0]) })
		if tt.want == "" {
			if len(got) != 0 {
				t.Errorf("%v beside %v: conflicts = %+v, want none", tt.here, tt.there, got)
			}
			continue
		}
		if len(got) != 1 {
			t.Errorf("%v beside %v: conflicts = %+v, want one", tt.here, tt.there, got)
		} else if got[0].Text != tt.want {
			t.Errorf("%v beside %v: Text = %v, want %v", tt.here, tt.there, got[0].Text, tt.want)
		} else if (got[0].Hint != "") != tt.problem {
			t.Errorf("%v beside %v: Hint = %q, want a hint: %v", tt.here, tt.there, got[0].Hint, tt.problem)
		}
	}
}

func TestCheckStatic(t *testing.T) {
	r := Registry{two: {{Name: "shop", Subnet: pfx("10.32.4.0/22"), Assigned: true}, {Name: "own", Subnet: pfx("10.33.0.0/24")}}}
	for addr, rejected := range map[string]bool{"10.32.5.7/12": true, "10.32.5.7/22": false, "10.32.8.7/12": false, "10.33.0.7/12": false} {
		if err := r.CheckStatic(pfx(addr)); (err != nil) != rejected {
			t.Errorf("%s: %v", addr, err)
		}
	}
}

// With the first host dead, new networks come from a survivor's reserve, but never take all of it.
func TestAssignLeavesSpaceForTheDefaultSubnet(t *testing.T) {
	reserve, leftover := pfx("10.46.0.0/16"), pfx("10.40.183.128/25") // the latter in the first choice of prod
	r := Registry{}
	space := empty(whole)
	space.Reachable = []netip.Prefix{leftover, reserve, pfx("10.47.255.0/24")}
	if got := assign(t, r, "prod", space); !reserve.Overlaps(got) {
		t.Errorf("a new network gets %v, most of which is unreachable", got)
	}

	inReserve := 0
	for i := range 70 {
		name := fmt.Sprint("net", i)
		p := assign(t, r, name, space)
		r[one], space.InUse = append(r[one], payload.Network{Name: name, Subnet: p}), append(space.InUse, p)
		if reserve.Overlaps(p) {
			inReserve++
		} else if slices.ContainsFunc(space.Reachable, p.Overlaps) || i < 62 {
			t.Fatalf("network %d gets %v", i, p)
		}
	}
	if inReserve != 62 {
		t.Errorf("networks took %d of the reserve's 64 subnets", inReserve)
	}

	space.Reserved = []payload.Network{{Name: "prod", Subnet: pfx("10.40.180.0/22"), Assigned: true}}
	if got := assign(t, Registry{}, "prod", space); got != space.Reserved[0].Subnet {
		t.Errorf("a recreated network moves to %v, although a survivor has a reserve in its subnet", got)
	}
}

func TestAssignKeepsTheOnlyGrantOfAPartitionedHost(t *testing.T) {
	s := empty(whole)
	s.Reachable = []netip.Prefix{pfx("10.47.252.0/22")}
	if got := assign(t, nil, "prod", s); got.Overlaps(s.Reachable[0]) {
		t.Errorf("the network takes %v", got)
	}
}
