package diagnostics

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"weft/api/doctor"
	"weft/host"
	"weft/internal/netlab"
)

func TestExposureFindings(t *testing.T) {
	const (
		vpn      = "ip route add default dev vpn0 table 52; ip rule add priority 5270 lookup 52"
		exempt   = "ip rule add to 10.32.0.0/12 lookup main priority 100"
		firewall = "iptables -A OUTPUT -o wefthost -j REJECT"
	)
	overlap := doctor.Facts{Overlaps: []string{"10.40.5.0/24 on vpn0"}}
	failure := doctor.Facts{Errors: []doctor.Result{{Check: "firewall"}}}

	for name, tt := range map[string]struct {
		script string
		noDNS  bool
		known  doctor.Facts
		want   []string // the checks that fail
	}{
		"healthy":                {},
		"VPN":                    {script: vpn, want: []string{"network"}},
		"VPN with the rule":      {script: vpn + ";" + exempt},
		"VPN with an overlap":    {script: vpn, known: overlap},
		"firewall":               {script: firewall, want: []string{"names"}},
		"firewall without --dns": {script: firewall, noDNS: true},
		"failed reconciliation":  {script: vpn + ";" + firewall, known: failure},
	} {
		t.Run(name, func(t *testing.T) {
			exposure := host.Exposure{
				Addrs: []netip.Prefix{netip.MustParsePrefix("10.32.0.8/12"), netip.MustParsePrefix("10.32.0.9/12")},
				DNS:   !tt.noDNS,
			}
			s := &Service{opts: Options{Domain: "mesh.test", Exposure: func() host.Exposure { return exposure }}}

			var failed []string
			err := exposedHost(t, tt.script).Do(func() error {
				for _, finding := range s.exposureFindings(t.Context(), tt.known) {
					t.Log(finding.Text)
					failed = append(failed, finding.Check)
				}
				return nil
			})
			if err != nil || !slices.Equal(failed, tt.want) {
				t.Errorf("the checks %q fail, want %q: %v", failed, tt.want, err)
			}
		})
	}
}

// exposedHost returns a host that has run a script. It has an idle interface vpn0, and reaches the mesh and a DNS
// server as an exposed host does.
func exposedHost(t *testing.T, script string) *netlab.Host {
	t.Helper()
	netlab.Require(t, "root", "ip", "iptables")
	lab, err := netlab.New(netlab.Options{Name: "exposure"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lab.Close() })
	newHost := func(name, setup string) *netlab.Host {
		h, err := lab.Host(name, netlab.HostOptions{})
		if err == nil {
			_, _, err = h.Run("sh", "-ec", setup)
		}
		if err != nil {
			t.Fatal(err)
		}
		return h
	}

	server := &dns.Server{Handler: dns.HandlerFunc(answerOnlyDomain)}
	err = newHost("namespace", "ip addr add 169.254.53.3/31 dev eth0").Do(func() (err error) {
		server.PacketConn, err = net.ListenPacket("udp", host.ExposedDNS.String())
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.PacketConn.Close() })
	go server.ActivateAndServe()

	return newHost("exposed", `ip link set eth0 down; ip link set eth0 name wefthost up
		ip addr add 169.254.53.2/31 dev wefthost; ip route add 10.32.0.0/12 via 169.254.53.3
		ip link add vpn0 up type bridge
		`+script)
}

// answerOnlyDomain answers like a server for mesh.test whose upstream servers are unreachable.
func answerOnlyDomain(w dns.ResponseWriter, query *dns.Msg) {
	reply := new(dns.Msg).SetReply(query)
	reply.Authoritative = true
	if query.Question[0].Name != "mesh.test." {
		reply.Rcode = dns.RcodeServerFailure
	}
	w.WriteMsg(reply)
}
