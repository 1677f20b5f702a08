package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	miekg "github.com/miekg/dns"
)

// In these tests, front belongs to the project shop, and back is shared. The project blog has a db on back.
const (
	shopsDB, blogsDB, looseDB = "10.40.1.2", "10.40.2.3", "10.40.2.4"
	selfID, looseID           = "111111111111", "444444444444"
)

func shopClient(networks ...Network) *Client {
	c := clientOn(networks...)
	c.Project = "shop"
	return c
}

// dbRecords returns the records of a container that is called db in several ways.
func dbRecords(id, host, project string, addrs ...string) (records []Record) {
	for _, a := range addrs {
		for _, name := range []string{"db", "my.db", "*.apps", "lb", "c" + id} {
			records = append(records, addressRecord(name, a+"/24", id))
		}
	}
	target := "c" + id + ".weft.local."
	records = append(records,
		markRecord("lb", id, host),
		Record{Name: "db.weft.local.", Text: project + "-text"},
		Record{Name: "db.weft.local.", Port: 1, Target: target},
		Record{Name: "_sql._tcp.db.weft.local.", Port: 1, Target: target})
	if project != "" {
		records = append(records, projectRecord(id, host, project))
	}

	for i := range records {
		records[i].ContainerID, records[i].Host = id, host
	}
	return records
}

// sharedTable has blog's db and some more records. The host "off" is unreachable.
func sharedTable(t *testing.T, absentOn netip.Prefix, more ...Record) *Table {
	prefix := netip.MustParsePrefix("fd00:1::/96")
	e := NewTable("weft.local", append(mustPrefixes("10.32.0.0/12"), prefix), nil).Edit()
	alias := Record{Name: "sql.weft.local.", Target: "db.weft.local.", Host: "h1"}
	for _, r := range slices.Concat(dbRecords(otherDBID, "h1", "blog", blogsDB), more, []Record{alias}) {
		if err := e.Add(r); err != nil {
			t.Fatal(err)
		}
	}
	e.SetSubnet(plain.Addr.Masked())
	e.SetHost("off", HostState{Hidden: true})

	absent := new(AbsentNames)
	for _, name := range []string{"db", "my.db", "*.apps", "lb"} {
		absent.Add(name+".weft.local.", absentOn)
	}
	e.SetAbsent(absent)

	var vips VirtualIPs
	vips.Add("lb.weft.local.", front.Addr.Masked(), netip.MustParseAddr("250.40.1.9"))
	vips.Add("lb.weft.local.", back.Addr.Masked(), netip.MustParseAddr("250.40.2.9"))
	return e.Done().WithVirtualIPs(vips).WithIPv6(prefix, dualStackHosts{})
}

// leadsToBlog reports whether a reply has an address or a record of blog's db, or the virtual IP that includes it.
func leadsToBlog(m *miekg.Msg) bool {
	text := fmt.Sprint(m.Answer, m.Extra)
	return slices.ContainsFunc([]string{blogsDB, "::a28:203", "250.40.2.9", "blog-text", otherDBID}, func(s string) bool {
		return strings.Contains(text, s)
	})
}

func TestOtherProjectsNeverAnswer(t *testing.T) {
	// Only an intercepted container has short names with dots.
	intercepted := []string{"my.db A", "tasks.lb A"}
	everywhere := []string{
		"db A", "db AAAA", "db TXT", "db SRV", "db ANY", "lb A", "sql A",
		"db.weft.local A", "db.weft.internal AAAA", "db.weft.local TXT", "db.weft.local ANY", "sql.weft.local A",
		"_sql._tcp.db.weft.local SRV", "x.apps.weft.local A", "lb.weft.local A", "tasks.lb.weft.local A",
	}
	own := func(host string, addrs ...string) []Record { return dbRecords(shopDBID, host, "shop", addrs...) }
	var none netip.Prefix
	member := shopClient(back, inProject(front))

	for _, c := range []struct {
		name     string
		client   *Client
		absentOn netip.Prefix
		records  []Record
		db       string // the answer to "db A"
	}{
		{"running", member, none, own("h1", shopsDB), shopsDB},
		{"running on both networks", member, none, own("h2", shopsDB, "10.40.2.2"), shopsDB},
		{"the client itself", member, none, dbRecords(selfID, "h1", "shop", "10.40.1.7", "10.40.2.7"), "10.40.2.7"},
		{"unreachable", member, none, own("off", shopsDB), "NXDOMAIN"},
		{"stopped", member, front.Addr, nil, "NXDOMAIN"},
		{"stopped, for a client on weft too", shopClient(inProject(front), back, plain), front.Addr, nil, "NXDOMAIN"},
		{"stopped, beside one without a project", member, front.Addr, dbRecords(looseID, "h1", "", looseDB), looseDB},

		{"the project lacks the name", member, none, nil, blogsDB},
		{"a cluster", member, none, own("h1", "10.40.2.2"), "10.40.2.2 " + blogsDB},
		{"a cluster whose own member is stopped", member, back.Addr, nil, blogsDB},
		{"a cluster whose own member is unreachable", member, none, own("off", "10.40.2.2"), blogsDB},
		{"a cluster on the project's network", shopClient(inProject(back), front), none, own("h1", "10.40.2.2"),
			"10.40.2.2 " + blogsDB},
		{"a client without a project", clientOn(front, back), front.Addr, nil, blogsDB},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, listener := start(t, Options{
				Subnets: func(netip.Addr) []netip.Prefix { return c.client.Addrs },
				Sender:  func(netip.Addr) *Client { return c.client },
			})
			s.SetTable(sharedTable(t, c.absentOn, c.records...))
			in, stop := serveClient(t, s, engine(t), c.client)
			defer stop()

			wantBlog := strings.Contains(c.db, blogsDB)
			check := func(network, server string, queries []string, want bool) {
				for _, asked := range queries {
					name, qtype, _ := strings.Cut(asked, " ")
					reply := ask(t, network, server, question(name+".", miekg.StringToType[qtype]).SetEdns0(maxUDP, false))
					if leadsToBlog(reply) != want {
						t.Errorf("%s over %s at %s: got %s; blog's db should answer: %t", asked, network, server, tell(reply), want)
					}
				}
			}
			for _, network := range []string{"udp", "tcp"} {
				check(network, listener, everywhere, wantBlog)
				check(network, in.addr(network), slices.Concat(everywhere, intercepted), wantBlog)
				check(network, in.addr(network), []string{"db.back.net A", otherDBID + " A", otherDBID + ".db.weft.local A"}, true)
			}

			if got := answerOf(ask(t, "udp", in.addr("udp"), question("db.", miekg.TypeA))); got != c.db {
				t.Errorf("db is %s, want %s", got, c.db)
			}
			for _, name := range []string{"db.weft.local.", "sql.weft.local.", "tasks.lb.weft.local."} {
				withheld, _ := s.Withheld(c.client.Addrs[0].Addr(), name)
				if slices.Contains(withheld, netip.MustParseAddr(blogsDB)) == wantBlog || len(withheld) > 1 {
					t.Errorf("doctor is told that %v are withheld for %s", withheld, name)
				}
			}
		})
	}
}

// Docker's resolver knows a container on the shared network that the table does not have yet.
func TestDockerDoesNotAnswerForReservedName(t *testing.T) {
	for dockers, want := range map[string]string{
		blogsDB:           "NXDOMAIN",
		"fd00:1::a28:203": "NXDOMAIN",
		shopsDB:           shopsDB,
		"172.20.0.3":      "172.20.0.3",
		fromUpstream:      fromUpstream,
	} {
		qtype := miekg.TypeA
		if strings.Contains(dockers, ":") {
			qtype = miekg.TypeAAAA
		}
		docker := servingBoth(t, func(q *miekg.Msg) *miekg.Msg {
			m := new(miekg.Msg).SetReply(q)
			rr, _ := miekg.NewRR("cache. 600 " + miekg.TypeToString[qtype] + " " + dockers)
			m.Answer = append(m.Answer, rr)
			return m
		})

		table := sharedTable(t, netip.Prefix{})
		table.absent.Add("cache.weft.local.", front.Addr)
		s := newServer(t, Options{TTL: 1})
		s.SetTable(table)
		in, stop := serveClient(t, s, docker, shopClient(inProject(front), back, bridge))
		if got := answerOf(ask(t, "udp", in.addr("udp"), question("cache.", qtype))); got != want {
			t.Errorf("if Docker answers %s: got %s, want %s", dockers, got, want)
		}
		stop()
	}
}

// A bridge answers as before while the project's own db is stopped.
func TestBridgeAnswersForReservedName(t *testing.T) {
	s := newServer(t, Options{TTL: 1})
	s.SetTable(sharedTable(t, front.Addr))
	wantAnswers(t, s, shopClient(inProject(front), back, bridge), map[string]string{"db A": "172.20.0.3"})
}
