package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// events subscribes to changes. Each call of the returned function lists those since the previous call.
func (s *space) events() func() []string {
	s.t.Helper()
	var socks []*nl.NetlinkSocket
	s.in(func() {
		a, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
			unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_NETCONF)
		if err != nil {
			s.t.Fatal(err)
		}
		b, err := nl.Subscribe(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
		if err != nil {
			s.t.Fatal(err)
		}
		socks = append(socks, a, b)
	})
	s.t.Cleanup(func() {
		for _, c := range socks {
			c.Close()
		}
	})

	return func() (got []string) {
		for _, c := range socks {
			for {
				wait := unix.NsecToTimeval(int64(20 * time.Millisecond))
				c.SetReceiveTimeout(&wait)
				batch, _, err := c.Receive()
				if err != nil {
					break
				}
				for _, m := range batch {
					got = append(got, fmt.Sprintf("message %d", m.Header.Type))
				}
			}
		}
		return got
	}
}

func TestWatchHealsDrift(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.run("iptables", "-P", "FORWARD", "DROP")
	h.apply()
	a, b := newSpace(t), newSpace(t)
	b.echo(9)
	heal := func() { // as a router does
		h.apply()
		if !h.h.IsUpToDate(h.port(a, "a", "10.32.0.1/12")) {
			h.attach(a, "a", "10.32.0.1/12")
		}
		if !h.h.IsUpToDate(h.port(b, "b", "10.32.0.2/12")) {
			h.attach(b, "b", "10.32.0.2/12")
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	pokes := make(chan struct{}, 1)
	ended := make(chan error, 1)
	go h.in(func() {
		ended <- h.h.Watch(ctx, func() {
			select {
			case pokes <- struct{}{}:
			default:
			}
		})
	})
	whole := func() string {
		return h.sh("nft -s list table inet weft; nft -s list table bridge weft; iptables -S; ip rule | sort; ip -6 rule; ip route show table 87; ip route show table 88; ip route; ip -6 route show table 87; ip -6 route; ip -o addr show weft; ip -o addr show weftwg | sed s/deprecated//; cat /proc/sys/net/ipv4/conf/weft*/forwarding")
	}
	<-pokes // Watch has started
	heal()
	want := whole()

	for _, harm := range []string{
		"iptables -F FORWARD",
		"nft delete table inet weft",
		"nft flush chain bridge weft prerouting",
		"nft insert rule inet weft forward accept",
		"nft flush set inet weft local",
		"nft add element inet weft local '{ 10.32.0.7 . 10.32.0.0/12 }'",
		"nft delete rule inet weft output handle $(nft -a list chain inet weft output | sed -n 's/.*iifname.*handle //p;s/.*weftwg.*drop.*handle //p' | head -1)",
		"nft add chain inet weft extra",
		"ip route del 10.32.0.0/12 dev weftwg",
		"ip route del unreachable 10.32.0.0/12 metric 4000000",
		"ip route del 10.32.0.1 dev weft table 87",
		"ip route add 10.99.0.0/16 dev weftwg proto 87",
		"ip route flush table 87; ip route flush table 88",
		"ip rule del pref 87; ip rule del pref 88",
		"ip -6 rule del pref 87",
		"ip rule add pref 99 lookup 99 protocol 87",
		"ip addr del 169.254.53.1/32 dev weft",
		"ip addr add 198.51.100.1/24 dev weft",
		"ip addr flush dev weftwg",
		"ip link set weftwg down",
		"ip link set " + VethName("a") + " nomaster",
		"sysctl -qw net.ipv4.ip_forward=1; sysctl -qw net.ipv4.ip_forward=0", // as sysctl --system does
		"sysctl -qw net.ipv4.conf.weftwg.forwarding=0",
	} {
		h.sh(harm)
		deadline := time.After(patience)
		for healed := false; !healed; {
			select {
			case <-pokes:
				heal()
				healed = whole() == want
			case <-deadline:
				t.Errorf("not healed after %q:\n%s\nwant:\n%s", harm, whole(), want)
				healed = true
			}
		}
	}
	a.reaches("10.32.0.2:9")

	// An Apply that changes nothing does not wake the router.
	for quiet := false; !quiet; {
		select {
		case <-pokes:
			heal()
		case <-time.After(moment):
			quiet = true
		}
	}

	cancel()
	if err := <-ended; err != nil {
		t.Errorf("Watch returned %v after cancellation, want nil", err)
	}
}

// Docker adds and deletes such rules for each container with a published port.
func TestRulesOfDockersChainKeepTheCache(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.sh("iptables -N DOCKER; iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER")
	h.apply()

	for _, c := range []struct {
		command string
		want    bool
	}{
		{"iptables -I DOCKER -d 172.17.0.2 -o docker0 -p tcp --dport 80 -j ACCEPT", false},
		{"iptables -D DOCKER 1", false},
		{"iptables -A DOCKER-USER -j RETURN", true},
		{"iptables -D FORWARD -j DOCKER", true},
		{"iptables -X DOCKER", true},
	} {
		var events *nl.NetlinkSocket
		h.in(func() { events = must(nl.Subscribe(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)) })
		h.sh(c.command)
		batch, _, err := events.Receive()
		events.Close()
		if err != nil {
			t.Fatalf("%s: %v", c.command, err)
		}
		if got := slices.ContainsFunc(batch, isRelevantFirewallEvent); got != c.want {
			t.Errorf("%s: relevant = %t, want %t", c.command, got, c.want)
		}
	}
}

// Watch does not report this rule, so doctor's trace must read it without an Apply.
func TestTraceFindsADropInDockersChain(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.sh("iptables -N DOCKER")
	h.apply()
	h.sh("iptables -I FORWARD -j DOCKER; iptables -A DOCKER -j DROP")

	var err error
	h.in(func() { err = h.h.Tracer().Trace() })
	if !errors.Is(err, ErrBlocked) {
		t.Errorf("the trace returned %v, want ErrBlocked", err)
	}
}

func TestRecreatedBridgeKeepsItsMAC(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	b := h.container("b", "10.32.0.2/12")
	b.echo(9)
	a.reaches("10.32.0.2:9")

	mac := func() string { return h.sh("ip -o link show weft | sed 's/.*ether //;s/ .*//'") }
	before := mac()
	h.run("ip", "link", "del", "weft")
	h.apply()
	h.attach(a, "a", "10.32.0.1/12")
	h.attach(b, "b", "10.32.0.2/12")
	a.reaches("10.32.0.2:9")
	if now := mac(); now != before { // the containers' neighbour entries stay valid
		t.Errorf("MAC of the bridge was %s, is %s", before, now)
	}
}

func TestNetlinkEventFilter(t *testing.T) {
	table := func(name string) []byte {
		return append([]byte{2, 0, 0, 0, byte(5 + len(name)), 0, 1, 0}, name+"\x00"...)
	}
	rule := uint16(unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWRULE)
	for name, want := range map[string]bool{"weft": true, "filter": true, "firewalld": true, "nat": false, "": false} {
		if got := isRelevantFirewallEvent(syscall.NetlinkMessage{Header: syscall.NlMsghdr{Type: rule}, Data: table(name)}); got != want {
			t.Errorf("rule of table %q: %t", name, got)
		}
	}
	if isRelevantFirewallEvent(syscall.NetlinkMessage{Header: syscall.NlMsghdr{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWGEN}}) {
		t.Error("a new-generation event counts as a firewall change")
	}

	cached := make([]byte, unix.SizeofRtMsg)
	cached[4] = unix.RT_TABLE_LOCAL
	if isRelevantNetworkEvent(syscall.NetlinkMessage{Header: syscall.NlMsghdr{Type: unix.RTM_NEWROUTE}, Data: cached}) {
		t.Error("a route of table local matters")
	}

	link := func(name, kind string) syscall.NetlinkMessage {
		data := append(nl.NewIfInfomsg(unix.AF_UNSPEC).Serialize(), nl.NewRtAttr(unix.IFLA_IFNAME, nl.ZeroTerminated(name)).Serialize()...)
		info := nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
		info.AddRtAttr(nl.IFLA_INFO_KIND, nl.ZeroTerminated(kind))
		if kind != "" { // a NIC has no kind
			data = append(data, info.Serialize()...)
		}
		return syscall.NetlinkMessage{Header: syscall.NlMsghdr{Type: unix.RTM_NEWLINK}, Data: data}
	}
	for _, c := range []struct {
		name, kind string
		want       bool
	}{
		{"eth0", "", true}, {"weft", "bridge", true}, {"weftwg", "wireguard", true}, {VethName("a"), "veth", true}, {"tap0", "tun", true},
		{"docker0", "bridge", false}, {"br-0123456789ab", "bridge", false}, {"vethabc", "veth", false},
		{"br-port", "vxlan", true}, {"vethport", "", true}, // these may be ports of a bridge
	} {
		if got := isRelevantNetworkEvent(link(c.name, c.kind)); got != c.want {
			t.Errorf("isRelevantNetworkEvent(%s of kind %q) = %t, want %t", c.name, c.kind, got, c.want)
		}
	}
}

func FuzzEvents(f *testing.F) {
	f.Add(uint16(unix.RTM_NEWLINK), make([]byte, 40))
	f.Add(uint16(unix.RTM_NEWROUTE), make([]byte, 12))
	f.Add(uint16(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE), []byte("\x02\x00\x00\x00\x09\x00\x01\x00weft\x00"))
	f.Add(uint16(unix.RTM_DELADDR), append(make([]byte, 8), 9, 0, 1, 0, 1, 2, 3, 4, 5)) // without padding
	f.Fuzz(func(t *testing.T, kind uint16, data []byte) {
		switch kind {
		case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_NEWRULE, unix.RTM_DELRULE:
			return // the kernel writes the attributes, and the library parses them
		}
		m := syscall.NetlinkMessage{Header: syscall.NlMsghdr{Type: kind}, Data: data}
		isRelevantNetworkEvent(m)
		isRelevantFirewallEvent(m)
		if s := tableNameOf(data); strings.Contains(s, "\x00") {
			t.Errorf("tableNameOf = %q, want no NUL byte", s)
		}
	})
}

// Added and removed addresses are reported. New interfaces are not, because every container adds one.
func TestWatchAddresses(t *testing.T) {
	h := newTestHost(t)
	ctx, cancel := context.WithCancel(t.Context())
	pokes := make(chan struct{}, 9)
	ended := make(chan error, 1)
	go h.in(func() { ended <- h.h.WatchAddresses(ctx, func() { pokes <- struct{}{} }) })
	<-pokes // the watcher has started

	h.run("ip", "link", "add", "other", "type", "bridge")
	h.run("ip", "addr", "add", "192.0.2.9/24", "dev", "other")
	<-pokes
	if len(pokes) > 0 {
		t.Error("a new interface is told of")
	}

	h.run("ip", "addr", "del", "192.0.2.9/24", "dev", "other")
	<-pokes

	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestAddressEventsThatMatter(t *testing.T) {
	h := newTestHost(t)
	h.sh(`ip link add docker0 type bridge
		ip link add veth1a2b3c4 master docker0 type veth peer name eth7
		ip link add veth5d6e7f8 master docker0 type veth peer name eth8
		ip link add veth0 type veth peer name eth9`)

	for _, c := range []struct {
		name, command string
		want          bool
	}{
		{"a container starts", "ip addr add fe80::1/64 dev veth1a2b3c4 nodad", false},
		{"a container stops", "ip link del veth1a2b3c4", false},
		{"a veth gets a routable address", "ip addr add 2001:db8::1/64 dev veth5d6e7f8 nodad", true},
		{"that veth is deleted", "ip link del veth5d6e7f8", true},
		{"a NIC comes up", "ip link set eth9 up && ip addr add fe80::2/64 dev eth9 nodad", true},
		{"a NIC goes down", "ip link set eth9 down", true},
		{"a NIC gets a lease", "ip addr add 192.0.2.9/24 dev eth9", true},
		{"an uplink is named like a veth", "ip addr add fe80::3/64 dev veth0 nodad", true},
	} {
		var events *nl.NetlinkSocket
		h.in(func() {
			events = must(nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR))
		})
		h.sh(c.command)
		batch, _, err := events.Receive()
		events.Close()
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		h.in(func() {
			if got := slices.ContainsFunc(batch, isRelevantAddressEvent); got != c.want {
				t.Errorf("%s: the event matters = %t, want %t", c.name, got, c.want)
			}
		})
	}
}
