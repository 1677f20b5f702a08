package host

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"weft/internal/wait"
)

// Hardening profiles set arp_ignore. With or without it, the bridge answers for its own address and for no other.
func TestBridgeAnswersARPOnlyForItself(t *testing.T) {
	h := newTestHost(t)
	h.sh("ip addr add 192.0.2.1/32 dev lo")
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	h.container("b", "10.32.0.2/12").echo(9)
	a.sh("ip route add 192.0.2.1 dev " + containerLink)

	for _, value := range []string{"0", "2"} {
		h.sh("sysctl -qw net.ipv4.conf.all.arp_ignore=" + value)
		a.sh("ip neigh flush all")
		a.reaches("10.32.0.2:9")
		a.misses("192.0.2.1:9")
		if got := a.sh("ip neigh show 192.0.2.1"); strings.Contains(got, "lladdr") {
			t.Errorf("with arp_ignore=%s, the host has answered for another address: %s", value, got)
		}
	}
}

func TestNodeAnswersARPForItsAddress(t *testing.T) {
	l := newNodeLab(t)
	l.one.echoAt("10.32.1.1:9")
	l.one.sh("sysctl -qw net.ipv4.conf.all.arp_ignore=2")
	l.a.sh("ip route add 10.32.1.1 dev " + containerLink)
	l.a.reaches("10.32.1.1:9")
}

// udev applies the patterns of sysctl.d to a new bridge after Apply has configured it.
func TestWatchRestoresARP(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	pokes := make(chan struct{}, 1)
	ended := make(chan error, 1)
	go h.in(func() { ended <- h.h.Watch(ctx, func() { wait.Signal(pokes) }) })
	defer func() { cancel(); <-ended }()
	<-pokes
	h.apply()

	h.sh("sysctl -qw net.ipv4.conf.weft.arp_ignore=2")
	for range wait.Poll(ctx, moment) {
		if h.sh("sysctl -n net.ipv4.conf.weft.arp_ignore") == "3\n" {
			return
		}
	}
	t.Error("the bridge still ignores the containers' ARP requests")
}

func TestARPIsNotRestoredBeforeTheFirewall(t *testing.T) {
	h := newTestHost(t)
	h.sh("ip link add weft type bridge; sysctl -qw net.ipv4.conf.weft.arp_ignore=1")
	h.in(h.h.restoreARP)
	if got := h.sh("sysctl -n net.ipv4.conf.weft.arp_ignore"); got != "1\n" {
		t.Errorf("without the firewall, arp_ignore has become %s", got)
	}
}

// Healthy containers send gratuitous ARP, probe for duplicates and use on-link routes. None of that may raise an alert.
func TestDroppedARPIsNotReported(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sh(`for args in '-U 10.32.0.1' '-D 10.32.0.1' 10.32.0.2; do busybox arping -c 1 -w 1 -I ethwe $args & done; wait`)
	if got := h.sh("nft list table bridge weft | grep 'ARP for another'"); !strings.Contains(got, "packets 3 ") {
		t.Errorf("want three dropped requests, got %s", got)
	}

	h.in(func() {
		for reason, packets := range must(h.h.Dropped()) {
			if packets > 0 {
				t.Errorf("%d packets are reported as %q", packets, reason)
			}
		}
		if spoofed := must(h.h.Spoofed()); len(spoofed) > 0 {
			t.Errorf("sources are reported as spoofed: %v", spoofed)
		}
	})
}

//weft:stage other-nft
func TestSavedARPRuleLoads(t *testing.T) {
	for _, node := range []Node{{}, {Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}} {
		h := newTestHost(t)
		h.c.Node = node
		h.apply()
		const list = "nft -s list chain bridge weft prerouting"
		loaded := h.sh("nft list ruleset | unshare --net sh -ec 'nft -f -; " + list + "'")
		if saved := h.sh(list); loaded != saved {
			t.Errorf("saved:\n%s\nloaded:\n%s", saved, loaded)
		}
	}
}
