package integration

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A host behind a NAT gateway opens a port with NAT-PMP or UPnP. Other hosts can then join with its token from
// anywhere, even from behind a symmetric NAT.
//
//weft:stage kernel-nat
func TestPortMapping(t *testing.T) {
	netlab.Require(t, "root", "nft", "miniupnpd")
	for protocol, settings := range map[string]string{"NAT-PMP": "enable_natpmp=yes\nenable_upnp=no", "UPnP": "enable_natpmp=no\nenable_upnp=yes"} {
		t.Run(protocol, func(t *testing.T) {
			lab := newLab(t)
			home, far := behindNAT(t, lab, 1, "home", "masquerade"), behindNAT(t, lab, 2, "far", "masquerade fully-random")
			router, farRouter := lab.Hosts()[0], lab.Hosts()[2]
			second, err := lab.Host("second", netlab.HostOptions{Addr: netip.MustParsePrefix("10.99.1.3/24")})
			if err != nil {
				t.Fatal(err)
			}
			sh(t, second, "ip route add default via 10.99.1.1")
			// The daemon refuses addresses that are not public. These stay in the lab.
			sh(t, router, "ip addr add 11.0.0.1/24 dev eth0; nft flush chain ip nat input")
			sh(t, farRouter, "ip addr add 11.0.0.2/24 dev eth0")
			startUPnP(t, router, settings)

			// A stateful firewall like ufw's, which drops the response to a multicast search.
			sh(t, home, `nft 'add table ip fw; add chain ip fw in { type filter hook input priority 0; }
add rule ip fw in udp sport 1900 ct state new drop'`)

			// The router starts before the DHCP lease.
			sh(t, home, "ip addr flush dev eth0")
			do(t, home, "launch", "--log-level", "debug")
			sh(t, home, "ip addr add 10.99.1.2/24 dev eth0; ip route add default via 10.99.1.1")
			opened := func(h *netlab.Host, endpoint string) {
				t.Helper()
				took := eventually(t, 20*time.Second, "the gateway forwards a port to "+h.Name(), func() error {
					if out := do(t, h, "status"); !strings.Contains(out, "PortMapping: "+endpoint) {
						return fmt.Errorf("%s", out)
					}
					return nil
				})
				t.Logf("%s is reached at %s after %v", h.Name(), endpoint, took.Round(time.Millisecond))
			}

			opened(home, "11.0.0.1:6783")
			token := do(t, home, "token")
			join(t, second, token)
			opened(second, "11.0.0.1:6784")

			join(t, far, token)
			a, b, c := attachWorkload(t, home, "a"), attachWorkload(t, second, "b"), attachWorkload(t, far, "c")
			for _, w := range []*workload{a, b} {
				took := crosses(t, c, w, 30*time.Second)
				t.Logf("the host outside reaches %s after %v", w.addr, took.Round(time.Millisecond))
			}
			eventually(t, 10*time.Second, "both paths are direct", func() error {
				out := do(t, far, "status", "connections")
				if strings.Count(out, " direct ") != 2 {
					return fmt.Errorf("%s", out)
				}
				return nil
			})

			// A change of settings releases the mapping, also if it is made across a crash.
			const mapped = "nft list chain inet upnp nat | grep 10.99.1.3"
			do(t, second, "set", "--port", "7783")
			awaitScript(t, router, mapped+":7783 && ! "+mapped+":6783")
			opened(second, "11.0.0.1:7783")
			killRouter(t, second)
			do(t, second, "launch", "--resume", "--no-port-mapping")
			awaitScript(t, router, "! "+mapped)
			do(t, second, "set", "--reset", "no-port-mapping")
			opened(second, "11.0.0.1:7783")

			do(t, home, "stop")
			do(t, second, "reset")
			if rules := sh(t, router, "nft list chain inet upnp nat"); strings.Contains(rules, "10.99.1.") {
				t.Errorf("ports are still open:\n%s", rules)
			}

			do(t, home, "launch", "--no-port-mapping")
			do(t, home, "prime")
			// The pause is longer than a port mapping takes.
			time.Sleep(3 * time.Second)
			if out := do(t, home, "status"); strings.Contains(out, "PortMapping") {
				t.Errorf("with --no-port-mapping:\n%s", out)
			}
		})
	}
}

// startUPnP runs Debian's miniupnpd on a NAT gateway.
func startUPnP(t *testing.T, h *netlab.Host, settings ...string) {
	t.Helper()
	sh(t, h, `nft 'add table inet upnp; add chain inet upnp forward { type filter hook forward priority 0; }; add chain inet upnp opened; add rule inet upnp forward jump opened
add chain inet upnp pre { type nat hook prerouting priority -100; }; add chain inet upnp nat; add rule inet upnp pre jump nat
add chain inet upnp post { type nat hook postrouting priority 90; }; add chain inet upnp back; add rule inet upnp post jump back'`)
	conf := strings.Join(append(settings, "ext_ifname=eth0", "ext_ip=11.0.0.1", "listening_ip=10.99.1.1/24", "port=5000", "secure_mode=yes", "uuid=6d8d0f9e-7b7e-4c0b-9d8d-3f2f5f1c9a10",
		"upnp_table_name=upnp", "upnp_nat_table_name=upnp", "upnp_forward_chain=opened", "upnp_nat_chain=nat", "upnp_nat_postrouting_chain=back",
		"allow 1024-65535 10.99.1.0/24 1024-65535", "deny 0-65535 0.0.0.0/0 0-65535"), "\n") + "\n"
	if err := h.WriteFile("/run/miniupnpd.conf", []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := h.Start("miniupnpd", "miniupnpd", "-d", "-f", "/run/miniupnpd.conf", "-P", "/run/miniupnpd.pid"); err != nil {
		t.Fatal(err)
	}
}
