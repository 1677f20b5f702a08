package dns

import (
	"net/netip"
	"testing"

	miekg "github.com/miekg/dns"
)

// onBack returns the addresses of a client on the network back. An unconfined one is on weft too, or it would be
// isolated.
func onBack(confined bool) []netip.Prefix {
	if confined {
		return []netip.Prefix{back.Addr}
	}
	return []netip.Prefix{back.Addr, plain.Addr}
}

// While its own project's service is down, an exposed host must not get the address of another project's.
func TestConfinedClientGetsOnlyReachableAddresses(t *testing.T) {
	for _, confined := range []bool{false, true} {
		s, addr := start(t, Options{
			Subnets:  func(netip.Addr) []netip.Prefix { return onBack(confined) },
			Confined: func(netip.Addr) bool { return confined },
		})
		s.SetTable(projects())

		for _, c := range []struct {
			name, addr string
			reachable  bool
		}{
			{"db.weft.internal.", "10.40.2.2", true},
			{"web.weft.local.", "10.40.2.1", true},
			{"old.weft.local.", "10.40.2.9", true},
			{"printer.weft.local.", "192.0.2.7", true},
			{"secret.weft.local.", "10.40.3.2", false},
			{"secret.weft.internal.", "10.40.3.2", false},
			{"vault.weft.local.", "10.40.3.2", false},
			{"x.apps.weft.local.", "10.40.1.1", false},
			{"plain.weft.local.", "10.32.0.1", false},
		} {
			want, code := c.addr, miekg.RcodeSuccess
			if confined && !c.reachable {
				want, code = "", miekg.RcodeNameError
			}
			for _, network := range []string{"udp", "tcp"} {
				reply := ask(t, network, addr, question(c.name, miekg.TypeA))
				got := ""
				for _, rr := range reply.Answer {
					if a, ok := rr.(*miekg.A); ok {
						got += a.A.String()
					}
				}
				if got != want || reply.Rcode != code {
					t.Errorf("%s over %s, confined=%v: got %s, want %q", c.name, network, confined, tell(reply), want)
				}
			}
		}
	}
}

// The addresses that accompany SRV records are confined like those of an A query.
func TestConfinedClientGetsOnlyReachableSRVTargets(t *testing.T) {
	edit := projects().Edit()
	for _, r := range []Record{
		{Name: "_sql._tcp.shop-db.weft.local.", Port: 1, Target: "shop-db.weft.local.", ContainerID: shopDBID, Host: "h1"},
		{Name: "_sql._tcp.secret.weft.local.", Port: 2, Target: "secret.weft.local.", ContainerID: otherDBID, Host: "h1"},
	} {
		if err := edit.Add(r); err != nil {
			t.Fatal(err)
		}
	}
	table := edit.Done()

	for _, tc := range []struct {
		name, service string
		confined      bool
		wantAddrs     int
	}{
		{"confined, on the target's network", "shop-db", true, 1},
		{"confined, on another network", "secret", true, 0},
		{"not confined", "secret", false, 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, addr := start(t, Options{
				Subnets:  func(netip.Addr) []netip.Prefix { return onBack(tc.confined) },
				Confined: func(netip.Addr) bool { return tc.confined },
			})
			s.SetTable(table)

			reply := ask(t, "udp", addr, question("_sql._tcp."+tc.service+".weft.local.", miekg.TypeSRV))
			if len(reply.Extra) != tc.wantAddrs {
				t.Errorf("the additional section has %v, want %d addresses", reply.Extra, tc.wantAddrs)
			}
		})
	}
}

func TestConfinedClientGetsNoAmbiguousName(t *testing.T) {
	s, addr := start(t, Options{
		Subnets:  func(netip.Addr) []netip.Prefix { return []netip.Prefix{front.Addr, back.Addr, other.Addr} },
		Confined: func(netip.Addr) bool { return true },
	})
	s.SetTable(projects())

	for name, want := range map[string]int{
		"db.weft.internal.":   miekg.RcodeServerFailure,
		"db.":                 miekg.RcodeServerFailure,
		"web.weft.local.":     miekg.RcodeSuccess, // one container on two networks
		"shop-db.weft.local.": miekg.RcodeSuccess,
		"printer.weft.local.": miekg.RcodeSuccess,
	} {
		for _, network := range []string{"udp", "tcp"} {
			reply := ask(t, network, addr, question(name, miekg.TypeA))
			if reply.Rcode != want || (len(reply.Answer) > 0) != (want == miekg.RcodeSuccess) {
				t.Errorf("%s over %s: got %s, want %s", name, network, tell(reply), miekg.RcodeToString[want])
			}
		}
	}
}
