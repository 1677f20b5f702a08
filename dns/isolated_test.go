package dns

import (
	"net/netip"
	"strings"
	"testing"

	miekg "github.com/miekg/dns"
)

func TestIsolatedClientLearnsOnlyItsNetworks(t *testing.T) {
	const ownNetNS, otherNetNS = "netns:/run/netns/own", "netns:/run/netns/other"
	edit := projects().Edit()
	for _, r := range []Record{
		addressRecord("own", "10.40.2.5/24", ownNetNS),
		addressRecord("foreign", "10.40.3.5/24", otherNetNS),
		addressRecord("shared", "10.40.2.5/24", ownNetNS),
		addressRecord("shared", "10.40.3.5/24", otherNetNS),
		addressRecord("static", "10.40.3.9/16", ""),
		{Name: "shared.weft.local.", Text: "own", ContainerID: ownNetNS},
		{Name: "shared.weft.local.", Text: "foreign", ContainerID: otherNetNS},
		{Name: "secret.weft.local.", Text: "foreign", ContainerID: otherDBID},
		{Name: ProjectName(otherDBID) + ".weft.local.", Text: ProjectMark + "other", ContainerID: otherDBID},
		{Name: "_sql._tcp.weft.local.", Port: 1, Target: "own.weft.local.", ContainerID: ownNetNS},
		{Name: "_sql._tcp.weft.local.", Port: 2, Target: "foreign.weft.local.", ContainerID: otherNetNS},
		{Name: "_sql._tcp.secret.weft.local.", Port: 2, Target: "secret.weft.local.", ContainerID: otherDBID},
	} {
		r.Host = "h1"
		if err := edit.Add(r); err != nil {
			t.Fatal(err)
		}
	}
	table := edit.Done()

	serve := func(isolated bool) func(network, name string, qtype uint16) *miekg.Msg {
		subnets := []netip.Prefix{back.Addr}
		if !isolated {
			subnets = append(subnets, plain.Addr)
		}
		s, addr := start(t, Options{
			Subnets:  func(netip.Addr) []netip.Prefix { return subnets },
			Isolated: func(netip.Addr) bool { return isolated },
		})
		s.SetTable(table)
		return func(network, name string, qtype uint16) *miekg.Msg {
			return ask(t, network, addr, question(name, qtype))
		}
	}
	asClient, asContainer := serve(true), serve(false)

	const hidden = "" // NXDOMAIN, as for a name that does not exist
	for _, tc := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"db.weft.internal.", miekg.TypeA, "10.40.2.2"},
		{"printer.weft.internal.", miekg.TypeA, "192.0.2.7"},
		{"static.weft.internal.", miekg.TypeA, "10.40.3.9"},
		{"web.weft.internal.", miekg.TypeANY, "10.40.2.1"},
		{"shared.weft.internal.", miekg.TypeTXT, `"own"`},
		{"_sql._tcp.weft.internal.", miekg.TypeSRV, "own.weft.internal."},
		{"out.weft.internal.", miekg.TypeCNAME, "example.com."},
		{"1.2.40.10.in-addr.arpa.", miekg.TypePTR, "web.weft.local."},
		{"9.3.40.10.in-addr.arpa.", miekg.TypePTR, "static.weft.local."},

		{"secret.weft.internal.", miekg.TypeA, hidden},
		{"secret.weft.local.", miekg.TypeTXT, hidden},
		{"secret.weft.local.", miekg.TypeANY, hidden},
		{"plain.weft.local.", miekg.TypeA, hidden},
		{"vault.weft.local.", miekg.TypeA, hidden},
		{"vault.weft.local.", miekg.TypeCNAME, hidden},
		{"x.apps.weft.local.", miekg.TypeA, hidden},
		{otherDBID + ".db.weft.local.", miekg.TypeA, hidden},
		{ProjectName(otherDBID) + ".weft.local.", miekg.TypeTXT, hidden},
		{"_sql._tcp.secret.weft.local.", miekg.TypeSRV, hidden},
		{"_tcp.secret.weft.local.", miekg.TypeA, hidden},
		{"2.3.40.10.in-addr.arpa.", miekg.TypePTR, hidden},
		{"5.3.40.10.in-addr.arpa.", miekg.TypePTR, hidden},
		{"1.1.40.10.in-addr.arpa.", miekg.TypePTR, hidden}, // web's address on another network
	} {
		for _, network := range []string{"udp", "tcp"} {
			reply := asClient(network, tc.name, tc.qtype)
			if tc.want != hidden {
				if got := answerOf(reply); got != tc.want {
					t.Errorf("%s over %s: got %s, want %s", tc.name, network, got, tc.want)
				}
				continue
			}

			if reply.Rcode != miekg.RcodeNameError || len(reply.Answer) > 0 {
				t.Errorf("%s over %s: got %s, want only NXDOMAIN", tc.name, network, tell(reply))
			}
			if reply := asContainer(network, tc.name, tc.qtype); reply.Rcode != miekg.RcodeSuccess {
				t.Errorf("%s over %s: a container on weft got %s", tc.name, network, tell(reply))
			}
		}
	}
}

// A container that is not on the network weft is isolated, by whichever path its queries arrive.
func TestContainerLearnsOnlyItsNetworks(t *testing.T) {
	const ipv6Suffix = ".0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.1.0.0.0.0.0.d.f.ip6.arpa"
	foreign := []string{
		"db.weft.local A", "db.weft.internal AAAA", "db.weft.local TXT", "db.weft.local SRV", "db.weft.local ANY",
		"_sql._tcp.db.weft.local SRV", "sql.weft.local A", "sql.weft.local CNAME", "x.apps.weft.local A",
		"lb.weft.local A", "tasks.lb.weft.local A", otherDBID + ".db.weft.local A", ProjectName(otherDBID) + ".weft.local TXT",
		"3.2.40.10.in-addr.arpa PTR", "3.0.2.0.8.2.a.0" + ipv6Suffix + " PTR",
	}
	open := map[string]string{
		"web.weft.local A":                      "10.40.1.1",
		"printer.weft.local A":                  "192.0.2.7",
		"1.1.40.10.in-addr.arpa PTR":            "web.weft.local.",
		"1.0.1.0.8.2.a.0" + ipv6Suffix + " PTR": "web.weft.local.",
	}
	// Not even the existence of a name shows, if its only container on the client's network is unreachable.
	unreachable := addressRecord("db", "10.40.1.2/24", shopDBID)
	unreachable.Host = "off"
	table := sharedTable(t, netip.Prefix{}, unreachable,
		addressRecord("web", "10.40.1.1/24", webID), addressRecord("printer", "192.0.2.7/16", ""))

	for _, c := range []struct {
		name       string
		subnets    []netip.Prefix // by the source address
		sender     *Client
		wantHidden bool
	}{
		{"Docker", []netip.Prefix{front.Addr}, clientOn(front), true},
		{"Docker, from its address on a bridge", nil, clientOn(front, bridge), true},
		{"Podman, CNI or a namespace", []netip.Prefix{front.Addr}, nil, true},
		{"on weft too", []netip.Prefix{front.Addr, plain.Addr}, clientOn(front, plain), false},
		{"on weft, from its address on a bridge", nil, clientOn(plain, bridge), false},
		{"the host, or a container outside the mesh", nil, nil, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, listener := start(t, Options{
				Subnets: func(netip.Addr) []netip.Prefix { return c.subnets },
				Sender:  func(netip.Addr) *Client { return c.sender },
			})
			s.SetTable(table)
			paths := [][2]string{{"udp", listener}, {"tcp", listener}}
			if c.sender != nil {
				in, stop := serveClient(t, s, engine(t), c.sender)
				defer stop()
				paths = append(paths, [2]string{"udp", in.addr("udp")}, [2]string{"tcp", in.addr("tcp")})
			}

			for _, path := range paths {
				send := func(asked string) *miekg.Msg {
					name, qtype, _ := strings.Cut(asked, " ")
					return ask(t, path[0], path[1], question(name+".", miekg.StringToType[qtype]))
				}
				for _, asked := range foreign {
					reply := send(asked)
					if hidden := reply.Rcode == miekg.RcodeNameError && len(reply.Answer) == 0; hidden != c.wantHidden {
						t.Errorf("%s at %v: got %s", asked, path, tell(reply))
					}
				}
				for asked, want := range open {
					if got := answerOf(send(asked)); got != want {
						t.Errorf("%s at %v: got %s, want %s", asked, path, got, want)
					}
				}
			}

			if _, isolated := s.Withheld(front.Addr.Addr(), "db.weft.local."); isolated != c.wantHidden {
				t.Errorf("doctor is told that the client is isolated: %t", isolated)
			}
		})
	}
}

// An exposed host gets the other records of all networks, whichever it has joined.
func TestExposedHostIsNotIsolated(t *testing.T) {
	s, listener := start(t, Options{
		Subnets:  func(netip.Addr) []netip.Prefix { return []netip.Prefix{front.Addr} },
		Confined: func(netip.Addr) bool { return true },
	})
	s.SetTable(sharedTable(t, netip.Prefix{}))
	if reply := ask(t, "udp", listener, question("_sql._tcp.db.weft.local.", miekg.TypeSRV)); len(reply.Answer) != 1 {
		t.Errorf("got %s, want the SRV record", tell(reply))
	}
}

// Docker's resolver forwards a short name to the host's, which is weft itself here.
func TestIsolatedContainerLearnsNothingThroughDocker(t *testing.T) {
	s, listener := start(t, Options{})
	s.SetTable(sharedTable(t, netip.Prefix{}))
	in, stop := serveClient(t, s, netip.MustParseAddrPort(listener), clientOn(front))
	defer stop()

	for _, asked := range []string{"db A", "db TXT", "db SRV", "db ANY", "sql A", "sql TXT", "sql SRV", "sql CNAME"} {
		name, qtype, _ := strings.Cut(asked, " ")
		if reply := ask(t, "udp", in.addr("udp"), question(name+".", miekg.StringToType[qtype])); len(reply.Answer) > 0 {
			t.Errorf("%s: got %s", asked, tell(reply))
		}
	}
}
