package integration

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

// This file has the steps of TestRoutes and TestRoutesWithDocker that involve other software.

// serveLANNames runs a DNS server on the LAN machine.
func serveLANNames(t *testing.T, lan *netlab.Host) {
	t.Helper()
	u := &upstream{}
	if err := lan.Do(func() (err error) { u.conn, err = net.ListenPacket("udp4", lanMachine+":53"); return err }); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(u.serve)
	t.Cleanup(func() { u.conn.Close(); wg.Wait() })
}

// resolves queries names that are not cached.
func (l *routeLab) resolves(t *testing.T) {
	eventually(t, 30*time.Second, "a name of the LAN resolves", func() error {
		name := fmt.Sprintf("nas%d.office.lan", time.Now().UnixNano())
		out, stderr, _ := l.app.Run("dig", "+short", "+time=2", "+tries=1", "@169.254.53.1", name)
		if !strings.Contains(out, upstreamAnswer) {
			return errText(out + stderr)
		}
		return nil
	})
	if out := do(t, l.cloud, "ps"); !strings.Contains(out, "dns-forward") {
		t.Errorf("weft ps omits the DNS server's address:\n%s", out)
	}
}

// reportsUnreachableDNSServer offers the route only to a subnet that has no address for the DNS server.
func (l *routeLab) reportsUnreachableDNSServer(t *testing.T) {
	const notice = "cannot query the routed servers of --dns-forward"
	do(t, l.office2, "hide", "--route", lanPrefix)
	defer do(t, l.office2, "expose", "--route", lanPrefix, "--same-lan")
	do(t, l.office1, "expose", "--route", lanPrefix, "--network", "10.41.9.0/31")
	showsRoute(t, l.cloud, notice)
	if out, err := outputOf(l.cloud, "weft doctor"); err == nil || !strings.Contains(unwrapped(out), notice) {
		t.Errorf("weft doctor: got %v, want a failure with %q:\n%s", err, notice, out)
	}

	do(t, l.office1, "expose", "--route", lanPrefix, "--network", "weft")
	stopsReporting(t, l.cloud, "weft status", notice)
	l.resolves(t)
}

// acceptsListedPrefix gives cloud a wider route, on which the LAN machine sees cloud's own address.
func (l *routeLab) acceptsListedPrefix(t *testing.T) {
	// After a refusal, the router could choose either gateway, so only one remains.
	do(t, l.office2, "hide", "--route", lanPrefix)
	defer do(t, l.office2, "expose", "--route", lanPrefix, "--same-lan")
	wide := fmt.Sprint("192.168.0.0/16 via ", l.lan.Addr())
	sh(t, l.cloud, "ip route add "+wide)
	followHint(t, l.cloud, "weft doctor app "+lanMachine+":80", "does not list it exactly", "weft set")
	seenAs(t, l.app, lanMachine, "192.168.1.1")
	seenAs(t, l.cloud, lanMachine, l.cloud.Addr().String())

	sh(t, l.cloud, "ip addr add 192.168.0.99/23 dev eth0")
	showsRoute(t, l.cloud, lanPrefix+" refused (network weft): it overlaps this host's network 192.168.0.0/23 on eth0")
	sh(t, l.cloud, "ip addr del 192.168.0.99/23 dev eth0; ip route del "+wide)
	seenAs(t, l.app, lanMachine, "192.168.1.1")
}

// servesBothNetworks offers the route to each of the laptop's networks in turn. wg-quick sends from one address.
func (l *routeLab) servesBothNetworks(t *testing.T) {
	for _, network := range []string{apartSubnet, "weft"} {
		do(t, l.office1, "expose", "--route", lanPrefix, "--network", network)
		member := map[string]doer{apartSubnet: l.apart, "weft": l.app}[network]
		// This connection shows that cloud has applied the change.
		seenAs(t, member, lanMachine, "192.168.1.1")
		seenAs(t, l.laptop, lanMachine, "192.168.1.1")
		transfersBulk(t, l.laptop, lanMachine)
		l.resolves(t)
	}
}

// besideVPN gives cloud, which is exposed, a full-tunnel VPN whose server is the laptop.
func (l *routeLab) besideVPN(t *testing.T) {
	const internet, inVPN = "198.51.100.1", "10.200.0.2"
	server, client := l.laptop.Host, l.cloud
	newKey := func(h *netlab.Host) string {
		return strings.TrimSpace(sh(t, h, "umask 077; wg genkey >/run/vpn.key; wg pubkey </run/vpn.key"))
	}
	configure := func(h *netlab.Host, rest string) {
		sh(t, h, `umask 077; printf '[Interface]\nPrivateKey=%s\n%s\n' "$(cat /run/vpn.key)" '`+rest+`' >/run/vpn0.conf`)
	}
	vpn := func(h *netlab.Host, verb string) {
		sh(t, h, "WG_QUICK_USERSPACE_IMPLEMENTATION="+l.laptop.userspace+` bash "$(command -v wg-quick)" `+verb+" /run/vpn0.conf")
	}

	serverKey, clientKey := newKey(server), newKey(client)
	configure(server, fmt.Sprintf("Address=%s/32\nListenPort=51821\n[Peer]\nPublicKey=%s\nAllowedIPs=%s/32",
		internet, clientKey, inVPN))
	configure(client, fmt.Sprintf("Address=%s/32\n[Peer]\nPublicKey=%s\nAllowedIPs=0.0.0.0/0\nEndpoint=%v:51821",
		inVPN, serverKey, server.Addr()))
	vpn(server, "up")
	serveSource(t, server)
	bothWork := func() {
		seenAs(t, client, internet, inVPN)
		seenAs(t, l.app, lanMachine, "192.168.1.1")
		l.app.eventuallyPings(t, l.local.addr, 1)
		vpn(client, "down")
	}

	vpn(client, "up")
	bothWork()

	// As after a reboot, the VPN starts while weft has no rules. With two gateways, the router could choose either.
	do(t, l.office2, "hide", "--route", lanPrefix)
	do(t, client, "stop")
	sh(t, client, "for i in $(ip rule | grep 'lookup 8[78]' | cut -d: -f1); do ip rule del pref $i; done")
	vpn(client, "up")
	do(t, client, "launch", "--resume")
	bothWork()
	vpn(server, "down")
	waitPeers(t, l.cloud, l.office1, l.office2, l.other)
	do(t, l.office2, "expose", "--route", lanPrefix, "--same-lan")
}

// avoidsStandby begins and ends with office2 in use.
func (l *routeLab) avoidsStandby(t *testing.T) {
	sh(t, l.office2, fmt.Sprintf("ip route add default via %v; ip addr flush dev eth1", l.other.Addr()))
	seenAs(t, l.app, lanMachine, "192.168.1.1")
	showsRoute(t, l.office2, "only this host's default route leads to it")
	sh(t, l.office2, "ip addr add 192.168.1.2/24 dev eth1; ip route del default")

	sh(t, l.office1, "nft 'add table inet other; add chain inet other forward { type filter hook forward priority 0; policy drop; }'")
	seenAs(t, l.app, lanMachine, "192.168.1.2")
	showsRoute(t, l.office1, "another firewall on this host drops mesh traffic")
	sh(t, l.office1, "nft delete table inet other")
	stopsReporting(t, l.office1, "weft status", "another firewall")
}

// reportsDockerNetworksInRoute creates networks inside the LAN's prefix, which cloud's container app uses.
func reportsDockerNetworksInRoute(t *testing.T, cloud, office *netlab.Host) {
	sh(t, cloud, "docker network create --subnet 192.168.0.0/23 blog")
	const lost = "the route to " + lanPrefix + " is refused"
	showsRoute(t, cloud, lost)
	followHint(t, cloud, "weft doctor", lost, "docker network rm")

	doctorSays := func(text string) {
		t.Helper()
		eventually(t, 30*time.Second, "weft doctor app prints "+text, func() error {
			if out, _ := outputOf(cloud, "weft doctor app"); !strings.Contains(unwrapped(out), text) {
				return errText(out)
			}
			return nil
		})
	}

	sh(t, cloud, "ip link add vlan0 up type veth peer name vlan1; ip link set vlan1 up; "+
		"docker network create -d macvlan -o parent=vlan0 --subnet 192.168.1.128/25 zone")
	doctorSays("app cannot join the network zone")

	// The advice: narrower prefixes.
	do(t, office, "expose", "--route", "192.168.1.0/25")
	do(t, office, "hide", "--route", lanPrefix)
	stopsReporting(t, cloud, "docker exec app ip route", lanPrefix)
	sh(t, cloud, "docker network connect zone app")

	do(t, office, "expose", "--route", lanPrefix)
	do(t, office, "hide", "--route", "192.168.1.0/25")
	doctorSays("Docker may fail to start app on the network zone")
	sh(t, cloud, "docker stop -t 0 app")
	doctorSays("Docker may fail to start app on the network zone")
	sh(t, cloud, "docker network disconnect zone app; docker network rm zone; docker start app")
}
