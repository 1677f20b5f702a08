package multicast

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/host"
	"weft/peer"
	"weft/router/payload"
)

var (
	here, bob, eve = peer.ID{1}, peer.ID{2}, peer.ID{3}
	began          = time.Unix(1e9, 0)
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func local(veth string, addrs ...string) host.Container {
	l := host.Container{Veth: veth}
	for _, a := range addrs {
		l.Addrs = append(l.Addrs, netip.MustParsePrefix(a))
	}
	return l
}

// interfaces assigns indexes to the containers' interfaces.
type interfaces map[string]int

func (is interfaces) index(link string) (int, bool) { i, ok := is[link]; return i, ok }

func tableOf(ls ...host.Container) (*table, interfaces) {
	t := newTable()
	is := interfaces{}
	for i, l := range ls {
		is[l.Veth] = i + 1
	}
	t.setLocal(ls, is.index)
	return t, is
}

func member(subnet, group string) payload.Membership {
	return payload.Membership{Subnet: netip.MustParsePrefix(subnet), Group: addr(group)}
}

func joins(group string) []groupReport  { return []groupReport{{group: addr(group), member: true}} }
func leaves(group string) []groupReport { return []groupReport{{group: addr(group)}} }

func (t *table) says() (out []string) {
	for m := range t.announced {
		out = append(out, m.Subnet.String()+" "+m.Group.String())
	}
	slices.Sort(out)
	return out
}

func wants(t *testing.T, what string, got, want any) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%s: %v, want %v", what, got, want)
	}
}

func TestGroupsAreAnnounced(t *testing.T) {
	tb, _ := tableOf(local("a", "10.32.0.1/16"), local("b", "10.32.0.2/16", "10.33.0.2/24"))
	now := began
	wants(t, "containers are news", tb.updateAnnounced(now), true)
	wants(t, "without a group", tb.says(), []string{"10.32.0.0/16 255.255.255.255", "10.33.0.0/24 255.255.255.255"})

	wants(t, "b joins", tb.applyReports(now, addr("10.33.0.2"), joins("239.1.2.3")), true)
	wants(t, "b joins again", tb.applyReports(now, addr("10.32.0.2"), joins("239.1.2.3")), false)
	wants(t, "a stranger joins", tb.applyReports(now, addr("10.32.0.3"), joins("239.1.2.3")), false)
	wants(t, "a group is news", tb.updateAnnounced(now), true)
	all := []string{"10.32.0.0/16 239.1.2.3", "10.32.0.0/16 255.255.255.255", "10.33.0.0/24 239.1.2.3", "10.33.0.0/24 255.255.255.255"}
	wants(t, "with a group", tb.says(), all)

	wants(t, "b leaves", tb.applyReports(now, addr("10.32.0.2"), leaves("239.1.2.3")), true)
	wants(t, "for a while nobody is told", tb.updateAnnounced(now.Add(withdrawDelay)), false)
	wants(t, "nor of who joins and leaves meanwhile", tb.applyReports(now, addr("10.32.0.1"), joins("239.1.2.3")), true)
	now = now.Add(withdrawDelay)
	wants(t, "it is told already", tb.updateAnnounced(now), false)
	tb.applyReports(now, addr("10.32.0.1"), leaves("239.1.2.3"))
	for range minAnnounceTime / withdrawDelay {
		now = now.Add(withdrawDelay)
		wants(t, "what was told a short time ago is not taken back", tb.updateAnnounced(now), now.Sub(began) > minAnnounceTime)
	}
	wants(t, "without a group again", tb.says(), []string{"10.32.0.0/16 255.255.255.255", "10.33.0.0/24 255.255.255.255"})
}

// With IGMPv1 or IGMPv2, one member reports for all in its subnet, including members that were never heard from.
func TestIGMPReportSuppression(t *testing.T) {
	tb, _ := tableOf(local("a", "10.32.0.1/16"), local("b", "10.32.0.2/16"), local("c", "10.33.0.1/24"), local("wide", "10.40.0.1/12"))
	tb.allowedSources = map[peer.ID][]netip.Prefix{bob: {netip.MustParsePrefix("10.32.4.0/22")}}
	tb.applyReports(began, addr("10.32.0.1"), []groupReport{{addr("239.1.2.3"), true, true, false}})
	got, _ := tb.routeInbound(bob, netip.MustParsePrefix("10.32.0.0/16"), packet{src: addr("10.32.4.1"), dst: addr("239.1.2.3")})
	slices.Sort(got)
	wants(t, "members", got, []int{1, 2})
	wants(t, "groups in other subnets", len(tb.containers["c"].groups)+len(tb.containers["wide"].groups), 0)

	for i := range maxGroups {
		tb.applyReports(began, addr("10.32.0.1"), []groupReport{{netip.AddrFrom4([4]byte{239, 9, byte(i >> 8), byte(i)}), true, true, false}})
	}
	tb.applyReports(began, addr("10.32.0.2"), joins("239.1.1.1"))
	_, heard := tb.containers["b"].groups[addr("239.1.1.1")]
	wants(t, "b is heard beside a that reports too much", heard, true)
}

func TestMembershipsExpire(t *testing.T) {
	a, b := local("a", "10.32.0.1/16"), local("b", "10.32.0.2/16")
	tb, is := tableOf(a, b)
	groups := func(veth string) int { return len(tb.containers[veth].groups) }
	tb.applyReports(began, addr("10.32.0.1"), joins("239.1.2.3"))
	tb.applyReports(began, addr("10.32.0.2"), joins("239.1.2.3"))

	wants(t, "both are asked", len(tb.takeDueQueries(began)), 2)
	wants(t, "not at once again", len(tb.takeDueQueries(began.Add(queryInterval-1))), 0)
	wants(t, "but later", len(tb.takeDueQueries(began.Add(queryInterval))), 2)

	// With IGMPv2, one container reports for all.
	half := began.Add(membershipTimeout / 2)
	tb.applyReports(half, addr("10.32.0.1"), []groupReport{{addr("239.1.2.3"), true, true, false}})
	tb.updateAnnounced(began.Add(membershipTimeout + 1))
	wants(t, "b is a member while a reports", groups("b"), 1)
	tb.applyReports(half.Add(1), addr("10.32.0.1"), joins("239.1.2.3"))
	tb.updateAnnounced(half.Add(membershipTimeout + 1))
	wants(t, "b was silent for too long", groups("b"), 0)
	wants(t, "a was not", groups("a"), 1)

	tb.setLocal([]host.Container{a, b}, is.index)
	wants(t, "a after another pass", groups("a"), 1)

	is["a"] = 9
	tb.setLocal([]host.Container{a, b}, is.index)
	wants(t, "a after a restart", groups("a"), 0)
	wants(t, "a is asked at once", tb.takeDueQueries(half), []int{9})

	delete(is, "a")
	tb.setLocal([]host.Container{a}, is.index)
	wants(t, "containers without an interface", len(tb.containers), 0)
}

// A container cannot make other hosts process many oplog entries or use much memory.
func TestGroupsPerContainerAreLimited(t *testing.T) {
	tb, _ := tableOf(local("a", "10.32.0.1/16"))
	tb.updateAnnounced(began)
	for i := range 3000 {
		tb.applyReports(began, addr("10.32.0.1"), joins(netip.AddrFrom4([4]byte{239, 1, byte(i >> 8), byte(i)}).String()))
		tb.updateAnnounced(began)
		// The container changes its groups as fast as it can.
		if i >= maxGroups {
			g := netip.AddrFrom4([4]byte{239, 1, byte((i - maxGroups) >> 8), byte(i - maxGroups)})
			tb.applyReports(began, addr("10.32.0.1"), leaves(g.String()))
		}
	}

	if n := len(tb.containers["a"].groups); n > maxGroups {
		t.Errorf("%d groups of one container", n)
	}
	if _, all := tb.announced[member("10.32.0.0/16", "224.0.0.0")]; !all || len(tb.announced) != maxAnnounced+1 {
		t.Errorf("the others are told of %d groups, of all: %v", len(tb.announced), all)
	}
}

// A container that joins a new group every second causes few oplog entries, and receives the traffic of each group.
func TestGroupChurnWritesFewEntries(t *testing.T) {
	tb, _ := tableOf(local("a", "10.32.0.1/16"))
	const seconds = 2 * 3600
	entries := 0
	was := map[payload.Membership]announcement{}

	for i := range seconds {
		now := began.Add(time.Duration(i) * time.Second)
		group := netip.AddrFrom4([4]byte{239, 1, byte(i >> 8), byte(i)})
		tb.applyReports(now, addr("10.32.0.1"), joins(group.String()))
		tb.updateAnnounced(now)
		_, named := tb.announced[member("10.32.0.0/16", group.String())]
		if _, all := tb.announced[member("10.32.0.0/16", "224.0.0.0")]; !named && !all {
			t.Fatalf("nobody is told of group %d", i)
		}

		for m := range tb.announced {
			if _, ok := was[m]; !ok {
				entries++
			}
		}
		for m := range was {
			if _, ok := tb.announced[m]; !ok {
				entries++
			}
		}
		was = maps.Clone(tb.announced)
		tb.applyReports(now, addr("10.32.0.1"), leaves(group.String()))
	}

	if entries > seconds/4 {
		t.Errorf("%d log entries in %d seconds", entries, seconds)
	}
}

func TestPacketsAreSentOnlyToMembers(t *testing.T) {
	tb, _ := tableOf(local("a", "10.32.0.1/16"), local("c", "10.33.0.1/24"))
	tb.allowedSources = map[peer.ID][]netip.Prefix{bob: {netip.MustParsePrefix("10.32.4.0/22")}, eve: {netip.MustParsePrefix("10.33.0.128/25")}}
	tb.allowedSources[peer.ID{8}] = []netip.Prefix{netip.MustParsePrefix("10.34.0.0/22")}
	tb.setHosts(began, here, map[peer.ID][]payload.Membership{
		{8}:  {member("10.32.0.0/16", "239.1.1.1")}, // its addresses in that subnet are refused
		here: {member("10.32.0.0/16", "239.1.1.1")},
		bob:  {member("10.32.0.0/16", "239.1.1.1"), member("10.32.0.0/12", "239.1.1.1"), member("10.32.0.0/12", "255.255.255.255"), member("10.32.0.0/16", "255.255.255.255")},
		eve:  {member("10.33.0.0/24", "239.1.1.1"), member("10.33.0.0/24", "224.0.0.0")},
		{9}:  {member("10.32.0.0/16", "239.1.1.1")}, // there is no tunnel to this host
	})

	for _, tc := range []struct {
		from, to string
		want     []peer.ID
	}{
		{"10.32.0.1", "239.1.1.1", []peer.ID{bob}},
		{"10.32.0.1", "239.1.1.2", nil},
		{"10.33.0.1", "239.1.1.1", []peer.ID{eve}}, // bob has only an enclosing subnet
		{"10.33.0.1", "239.9.9.9", []peer.ID{eve}},
		{"10.32.0.1", "255.255.255.255", []peer.ID{bob}},
		{"10.32.0.1", "10.32.255.255", []peer.ID{bob}},
		{"10.32.0.1", "224.0.0.1", []peer.ID{bob}}, // all are members
		{"10.32.0.1", "10.33.0.255", nil},          // another subnet's broadcast address
		{"10.33.0.1", "10.33.0.255", nil},
		{"10.32.0.1", "10.32.0.2", nil},
		{"10.32.0.9", "239.1.1.1", nil}, // the source is not a container
	} {
		got, _, _ := tb.routeOutbound(began, packet{src: addr(tc.from), dst: addr(tc.to)})
		slices.SortFunc(got, peer.ID.Compare)
		if !slices.Equal(got, tc.want) {
			t.Errorf("from %s to %s: %v, want %v", tc.from, tc.to, got, tc.want)
		}
	}

	wants(t, "what is read from the bridge", tb.remoteGroups(), "[224.0.0.0 239.1.1.1 255.255.255.255]")
	wants(t, "members of a group", tb.hostsByGroup(here)[member("10.32.0.0/16", "239.1.1.1")], []peer.ID{here, bob, {8}, {9}})
	wants(t, "hosts that get broadcast", tb.hostsByGroup(here)[member("10.32.0.0/16", "255.255.255.255")], []peer.ID{bob})
	wants(t, "what the log said is kept at first", slices.Collect(maps.Keys(tb.announced)), []payload.Membership{member("10.32.0.0/16", "239.1.1.1")})
}

// Once a host has no more members of a group, other hosts stop sending to it.
func TestForwardingStopsAfterLastMemberLeaves(t *testing.T) {
	near := []host.Container{local("a", "10.32.0.1/16")}
	for what, end := range map[string]func(far *table, now time.Time){
		"a leave":                  func(far *table, now time.Time) { far.applyReports(now, addr("10.32.4.1"), leaves("239.1.1.1")) },
		"silence":                  func(*table, time.Time) {},
		"the end of the container": func(far *table, _ time.Time) { far.setLocal(nil, nil) },
	} {
		sender, _ := tableOf(near...)
		sender.allowedSources = map[peer.ID][]netip.Prefix{bob: {netip.MustParsePrefix("10.32.4.0/22")}}
		far, _ := tableOf(local("b", "10.32.4.1/16"))
		far.allowedSources = map[peer.ID][]netip.Prefix{here: {netip.MustParsePrefix("10.32.0.0/22")}}
		packet := packet{src: addr("10.32.0.1"), dst: addr("239.1.1.1")}
		sent := func(now time.Time) int {
			far.updateAnnounced(now)
			sender.setHosts(now, here, map[peer.ID][]payload.Membership{bob: slices.Collect(maps.Keys(far.announced))})
			ids, _, _ := sender.routeOutbound(now, packet)
			return len(ids)
		}

		wants(t, what+": before the join", sent(began), 0)
		far.applyReports(began, addr("10.32.4.1"), joins("239.1.1.1"))
		wants(t, what+": after the join", sent(began), 1)

		end(far, began)
		for now := began; now.Sub(began) < membershipTimeout+minAnnounceTime+withdrawDelay; now = now.Add(time.Second) {
			far.updateAnnounced(now)
		}
		wants(t, what+": in the end", sent(began.Add(membershipTimeout+minAnnounceTime+withdrawDelay)), 0)
		links, _ := far.routeInbound(here, netip.MustParsePrefix("10.32.0.0/16"), packet)
		wants(t, what+": members", len(links), 0)
	}
}

// A container that floods does not reduce the share of the others.
func TestFloodIsLimited(t *testing.T) {
	tb, _ := tableOf(local("a", "10.32.0.1/16"), local("b", "10.32.0.2/16"))
	tb.allowedSources = map[peer.ID][]netip.Prefix{bob: {netip.MustParsePrefix("10.32.4.0/22")}, eve: {netip.MustParsePrefix("10.32.8.0/22")}}
	tb.setHosts(began, here, map[peer.ID][]payload.Membership{
		bob: {member("10.32.0.0/16", "239.1.1.1"), member("10.32.0.0/16", "239.1.1.2")},
		eve: {member("10.32.0.0/16", "239.1.1.1")},
	})
	sends := func(from, to string, n int) (passed int) {
		p := packet{src: addr(from), dst: addr(to), raw: make([]byte, 1<<14-encapOverhead)}
		for range n {
			if ids, _, may := tb.routeOutbound(began, p); may {
				passed += len(ids)
			}
		}
		return passed
	}

	wants(t, "a floods two hosts", sends("10.32.0.1", "239.1.1.1", 5000), outBytesPerSecond>>14)
	wants(t, "b is heard", sends("10.32.0.2", "239.1.1.2", 100), 100)
	wants(t, "a for a group that nobody wants", sends("10.32.0.1", "239.9.9.9", 100), 0)
}

func TestOnlyMembersReceive(t *testing.T) {
	tb, _ := tableOf(local("a", "10.32.0.1/16"), local("b", "10.32.0.2/16"), local("c", "10.33.0.1/24"), local("d", "10.32.0.3/32"), local("wide", "10.32.0.4/12"))
	tb.allowedSources = map[peer.ID][]netip.Prefix{bob: {netip.MustParsePrefix("10.32.4.0/22"), netip.MustParsePrefix("10.33.0.0/24")}}
	for _, from := range []string{"10.32.0.1", "10.33.0.1", "10.32.0.3", "10.32.0.4"} {
		tb.applyReports(began, addr(from), joins("239.1.1.1"))
	}

	for _, tc := range []struct {
		by       peer.ID
		from, to string
		want     []int
		may      bool
	}{
		{bob, "10.32.4.1", "239.1.1.1", []int{1}, true},
		{bob, "10.33.0.7", "239.1.1.1", []int{3}, true},
		{bob, "10.32.4.1", "239.1.1.2", nil, true},
		{bob, "10.32.4.1", "255.255.255.255", []int{1, 2}, true},
		{bob, "10.32.4.1", "10.32.255.255", []int{1, 2}, true},
		{bob, "10.32.4.1", "224.0.0.1", []int{1, 2}, true},
		{bob, "10.32.4.1", "10.33.0.255", nil, true}, // broadcast of another subnet
		{bob, "10.32.4.1", "10.32.0.1", nil, true},   // no unicast, even as the broadcast address of a /32
		{bob, "10.32.4.1", "10.32.0.3", nil, true},
		{bob, "10.32.8.1", "239.1.1.1", nil, false}, // the source is not bob's
		{eve, "10.32.4.1", "239.1.1.1", nil, false},
	} {
		bits := 16
		if tc.from == "10.33.0.7" {
			bits = 24
		}
		got, may := tb.routeInbound(tc.by, netip.PrefixFrom(addr(tc.from), bits).Masked(), packet{src: addr(tc.from), dst: addr(tc.to)})
		slices.Sort(got)
		if !slices.Equal(got, tc.want) || may != tc.may {
			t.Errorf("from %s to %s: %v %v, want %v %v", tc.from, tc.to, got, may, tc.want, tc.may)
		}
	}
}
