package plan

import (
	"fmt"
	"net/netip"
	"testing"

	"weft/dns"
	"weft/peer"
	"weft/router/attach"
	"weft/router/wgclients"
)

// Tunnels, clients and access rules depend on each other, so one function plans them all.
func TestPlanClientsAndAccess(t *testing.T) {
	other := peer.ID{2} // owns 10.40.0.0/13
	laptop := func(key peer.Key, addrs ...netip.Prefix) func(*Inputs) {
		return func(in *Inputs) {
			in.Clients = []wgclients.Client{{Name: "laptop", PublicKey: key}}
			in.ClientAddrs = map[string][]netip.Prefix{"laptop": addrs}
		}
	}

	for _, tt := range []struct {
		name                      string
		change                    func(*Inputs)
		tunnels, notices          int
		clients, sourcesAllowedIn string
	}{
		{"no client", func(*Inputs) {}, 1, 0, "[]", "[10.32.0.1 10.40.0.2]"},
		{"a client", laptop(peer.Key{7}, pfx("10.32.0.7/12")), 1, 0, "[10.32.0.7/12]", "[10.32.0.1 10.40.0.2]"},
		{"a client without its address", laptop(peer.Key{7}), 1, 1, "[]", "[10.32.0.1 10.40.0.2]"},
		{"a host that names a client's key has no tunnel, so its names grant nothing",
			laptop(peer.Key{2}, pfx("10.32.0.7/12")), 0, 1, "[10.32.0.7/12]", "[10.32.0.1]"},
		{"the names of a host that was reset grant nothing",
			func(in *Inputs) { in.Gone = map[peer.ID]bool{other: true} }, 0, 0, "[]", "[10.32.0.1]"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			plan := planOf(2, func(in *Inputs) {
				in.Local = []attach.Workload{{
					Key:     "db",
					Running: true,
					Addrs:   []netip.Prefix{pfx("10.32.0.1/12")},
					Access:  attach.Access{From: attach.AccessLabel, Rules: "api"},
				}}
				var records []dns.Record
				// The other host does not own the second address.
				for _, a := range []string{"10.40.0.2", "10.32.0.9"} {
					records = append(records, dns.Record{
						Name:        "api.weft.local.",
						Addr:        netip.MustParseAddr(a),
						ContainerID: "c" + a,
						Host:        other.String(),
					})
				}
				e := dns.NewTable("weft.local.", nil, nil).Edit()
				for _, r := range records {
					if err := e.Add(r); err != nil {
						t.Fatal(err)
					}
				}
				in.Access.Domain, in.Access.Names.Table = "weft.local", e.Done()
				tt.change(in)
			})

			var sources []netip.Addr
			for _, g := range plan.Host.Access.Rules {
				for a := g.FirstSource.Addr(); a.Compare(g.LastSource.Addr()) <= 0; a = a.Next() {
					sources = append(sources, a)
				}
			}
			if got := fmt.Sprint(sources); got != tt.sourcesAllowedIn {
				t.Errorf("db accepts %s, want %s", got, tt.sourcesAllowedIn)
			}
			if got := fmt.Sprint(plan.Host.Clients.Addrs); got != tt.clients {
				t.Errorf("the firewall's clients are %s, want %s", got, tt.clients)
			}
			if len(plan.Peers) != tt.tunnels || len(plan.Clients.Notices) != tt.notices {
				t.Errorf("%d tunnels and notices %v, want %d and %d", len(plan.Peers), plan.Clients.Notices, tt.tunnels, tt.notices)
			}
		})
	}
}
