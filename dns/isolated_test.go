package dns

import (
	"net/netip"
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
		s, addr := start(t, Options{
			Subnets:  func(netip.Addr) []netip.Prefix { return []netip.Prefix{back.Addr} },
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
				t.Errorf("%s over %s: a container got %s", tc.name, network, tell(reply))
			}
		}
	}
}
