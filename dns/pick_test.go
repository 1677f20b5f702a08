package dns

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"testing"

	miekg "github.com/miekg/dns"
	"pgregory.net/rapid"
)

// The selection is correct for any entries, however few of them fit.
func TestPick(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table := &Table{hosts: &hostList{}, nonDefaultEntries: 1, defaultSubnet: netip.PrefixFrom(netip.MustParseAddr("10.32.0.0"), 8)}
		for range rapid.IntRange(1, 4).Draw(t, "hosts") {
			table.hosts.list = append(table.hosts.list, hostState{
				Rank:   rapid.Uint16Range(0, 2).Draw(t, "rank"),
				Hidden: rapid.IntRange(0, 3).Draw(t, "hidden") == 0,
			})
		}
		var es []entry
		for range rapid.IntRange(2, 60).Draw(t, "entries") {
			es = append(es, entry{
				data:      rapid.StringMatching("[a-b]{3}[a-z]").Draw(t, "data"),
				rtype:     miekg.TypeA,
				owner:     "c",
				prefixLen: rapid.SampledFrom([]uint8{0, 16, 24}).Draw(t, "subnet"),
				host:      uint16(rapid.IntRange(0, len(table.hosts.list)-1).Draw(t, "host")),
				down:      rapid.IntRange(0, 3).Draw(t, "down") == 0,
			})
		}
		var client []netip.Prefix
		for range rapid.IntRange(0, 2).Draw(t, "subnets") {
			client = append(client, netip.PrefixFrom(netip.AddrFrom4([4]byte([]byte(rapid.StringMatching("[a-b]{4}").Draw(t, "client")))), rapid.SampledFrom([]int{8, 16, 24}).Draw(t, "bits")))
		}
		slices.SortFunc(es, entry.compare)
		most := rapid.IntRange(1, 20).Draw(t, "most")

		shown := slices.DeleteFunc(slices.Clone(es), func(e entry) bool { return table.hosts.list[e.host].Hidden })
		// unless removes the matching entries, unless all of them match.
		unless := func(all func(entry) bool) {
			if rest := slices.DeleteFunc(slices.Clone(shown), all); len(rest) > 0 {
				shown = rest
			}
		}
		reached := func(e entry, by func(bits int, p netip.Prefix) bool) bool {
			addr, _ := netip.AddrFromSlice([]byte(e.data))
			return len(client) == 0 || slices.ContainsFunc(client, func(p netip.Prefix) bool { return p.Contains(addr) && by(int(max(e.prefixLen, 8)), p) })
		}
		unless(func(e entry) bool {
			return !reached(e, func(bits int, p netip.Prefix) bool { return bits <= p.Bits() })
		})
		unless(func(e entry) bool {
			return !reached(e, func(bits int, p netip.Prefix) bool { return bits == p.Bits() })
		})
		unless(func(e entry) bool { return e.down })

		const last = 99
		rank := map[string]int{} // of all eligible entries
		for _, e := range es {
			isClient := func(p netip.Prefix) bool { return string(p.Addr().AsSlice()) == e.data }
			if !table.hosts.list[e.host].Hidden && slices.ContainsFunc(client, isClient) {
				rank[e.data] = last
			}
		}
		for _, e := range shown {
			h := table.hosts.list[e.host]
			if was, is := rank[e.data]; !is || int(h.Rank) < was {
				rank[e.data] = int(h.Rank)
			}
		}
		want := slices.Sorted(maps.Values(rank))
		want = want[:min(most, len(want))]

		for range 200 {
			var got []int
			left := maps.Clone(rank)
			for _, p := range table.pick(nil, es, client, most) {
				r, is := left[es[p.index].data]
				if !is {
					t.Fatalf("picked %+v, which is a duplicate or excluded", es[p.index])
				}
				delete(left, es[p.index].data)
				got = append(got, r)
			}
			if !slices.Equal(got, want) {
				t.Fatalf("picked entries of the ranks %v, want %v", got, want)
			}
		}
	})
}

// Entries of the same rank are equally likely at each position in an answer, whether or not all of them fit.
func TestPickIsFair(t *testing.T) {
	const n, rounds = 40, 20000
	table := &Table{hosts: &hostList{list: []hostState{{}, {Rank: 1}}}}
	var es []entry
	for i := range n {
		es = append(es, entry{data: string(rune('A' + i)), host: uint16(i % 2)})
	}

	for _, most := range []int{n, n/2 + 5, n/2 - 5} {
		var at [n][n]int // how often each entry was at each position
		for range rounds {
			for place, p := range table.pick(nil, es, nil, most) {
				at[p.index][place]++
			}
		}

		const share = rounds / (n / 2)
		for i := range n {
			for place := range most {
				want, far := 0.0, 0.0
				// The near entries take the first half of the positions.
				if i%2 == place/(n/2) {
					// This tolerance is exceeded by chance once in 10^11 runs.
					want, far = share, 7*math.Sqrt(share)
				}
				if got := float64(at[i][place]); math.Abs(got-want) > far {
					t.Errorf("picking %d of %d: entry %d was at position %d %v times in %d rounds, want about %v",
						most, n, i, place, got, rounds, want)
				}
			}
		}
	}
}

// A reply in which no record fits is marked as truncated, so it does not claim that there are no records.
func TestReplyWithNoRoomIsTruncated(t *testing.T) {
	table := testTable()
	f := table.find([]byte("\x04many\x04weft\x05local\x00"))
	for limit := range 3 {
		w := replyWriter{maxSize: limit}
		if !w.appendAnswers(table, &query{qtype: miekg.TypeA}, f.node, questionPointer) || !w.truncated {
			t.Errorf("limit of %d bytes: truncated %v, %d answers; want a truncated reply", limit, w.truncated, w.answerCount)
		}
	}
}

// An answer that omits records for lack of space is marked as truncated, however short the records are.
func TestManyShortRecordsSetTruncationFlag(t *testing.T) {
	for _, n := range []int{80, 85, 90, 95} { // records of 14 bytes each, in 1,187 bytes
		e := NewTable("weft.local", nil, nil).Edit()
		for i := range n {
			if err := e.Add(Record{Name: "short.weft.local", Text: string(rune('!' + i)), Host: "h"}); err != nil {
				t.Fatal(err)
			}
		}
		q := new(query)
		packet, err := question("short.weft.local.", miekg.TypeTXT).SetEdns0(1232, false).Pack()
		if err != nil || !q.parse(packet) {
			t.Fatal(err)
		}

		reply, _, _ := e.Done().answer(make([]byte, 0, maxUDP), q, 1)
		m := new(miekg.Msg)
		if err := m.Unpack(reply); err != nil || m.Truncated != (len(m.Answer) < n) || len(m.Answer) < min(n, 80) {
			t.Errorf("got %d of %d records, truncated %v, error %v; want all, or at least 80 and TC",
				len(m.Answer), n, m.Truncated, err)
		}
	}
}

// tableOfService returns a table with n containers on 25 hosts, which all offer one service.
func tableOfService(t testing.TB, n int) *Table {
	e := NewTable("weft.local", nil, nil).Edit()
	for i := range n {
		name := fmt.Sprintf("c%d.weft.local", i*7919%n)
		addr := netip.AddrFrom4([4]byte{10, 32, byte(i >> 8), byte(i)})
		for _, r := range []Record{
			{Name: name, Addr: addr, Host: strconv.Itoa(i % 25)},
			{Name: "all.weft.local", Addr: addr, Host: strconv.Itoa(i % 25)},
			{Name: "_http._tcp.weft.local", Port: 80, Target: name, ContainerID: name, Host: strconv.Itoa(i % 25)},
		} {
			if err := e.Add(r); err != nil {
				t.Fatal(err)
			}
		}
	}

	for host := range 25 {
		e.SetHost(strconv.Itoa(host), HostState{Rank: uint16(host)})
	}
	return e.Done()
}

// However many containers offer a service, the answer includes the addresses of only the first ones.
// Clients can query the rest.
func TestAddressesOfManyTargets(t *testing.T) {
	s, addr := start(t, Options{})
	for n, most := range map[int]int{20: 20, 300: maxSRVTargets} {
		s.SetTable(tableOfService(t, n))
		m := ask(t, "tcp", addr, question("_http._tcp.weft.local.", miekg.TypeSRV))
		if m.Truncated || len(m.Answer) != n || len(m.Extra) != most {
			t.Fatalf("%d SRV records: truncated %v, %d answers, %d addresses; want all answers and %d addresses",
				n, m.Truncated, len(m.Answer), len(m.Extra), most)
		}
		for i, rr := range m.Extra {
			if target := m.Answer[i].(*miekg.SRV).Target; rr.Header().Name != target {
				t.Errorf("of %d: address %d is %s's, want %s's", n, i, rr.Header().Name, target)
			}
		}
	}
}

// BenchmarkService queries a service that all containers of a mesh offer, which is one name with a record for each
// container. It measures the time per query over UDP and over TCP.
func BenchmarkService(b *testing.B) {
	for _, n := range []int{20, 1000, 32000} {
		table := tableOfService(b, n)
		for _, c := range []struct {
			name  string
			qtype uint16
		}{{"all.weft.local.", miekg.TypeA}, {"_http._tcp.weft.local.", miekg.TypeSRV}} {
			b.Run(fmt.Sprintf("%s/%d", miekg.TypeToString[c.qtype], n), func(b *testing.B) {
				packet, err := question(c.name, c.qtype).SetEdns0(1232, false).Pack()
				if err != nil {
					b.Fatal(err)
				}
				q, buf := new(query), make([]byte, 0, maxUDP)
				for b.Loop() {
					if !q.parse(packet) {
						b.Fatal("the query was not parsed")
					}
					if reply, _, ok := table.answer(buf, q, 1); !ok || reply[7] == 0 {
						b.Fatal("the query was not answered")
					}
				}
			})
		}
	}
}

func TestStartingReplicaFindsItself(t *testing.T) {
	rs := records("h1", "db.weft.local.", "10.32.0.1", "db.weft.local.", "10.32.0.2", "db.weft.local.", "10.32.0.3")
	rs[0].Down, rs[2].Down = true, true
	table := NewTable("weft.local", []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}, rs)

	for client, want := range map[string][]string{
		"10.32.0.1/12": {"10.32.0.2", "10.32.0.1"},
		"10.32.0.2/12": {"10.32.0.2"},
		"10.32.0.9/12": {"10.32.0.2"},
	} {
		subnets := []netip.Prefix{netip.MustParsePrefix(client)}
		s, addr := start(t, Options{Subnets: func(netip.Addr) []netip.Prefix { return subnets }})
		s.SetTable(table)

		for _, network := range []string{"udp", "tcp"} {
			var got []string
			for _, rr := range ask(t, network, addr, question("db.weft.local.", miekg.TypeA)).Answer {
				got = append(got, rr.(*miekg.A).A.String())
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s gets %v over %s, want %v", client, got, network, want)
			}
		}
	}
}
