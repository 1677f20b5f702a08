package host

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"weft/host/probe"
)

func (s *space) listenTCP(network, addr string) *net.TCPListener {
	s.t.Helper()
	var l net.Listener
	var err error
	s.in(func() { l, err = net.Listen(network, addr) })
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { l.Close() })
	return l.(*net.TCPListener)
}

// filter replaces the firewall of a namespace with one rule.
func (s *space) filter(hook, rule string) {
	s.t.Helper()
	s.run("nft", fmt.Sprintf("flush ruleset; add table ip f; add chain ip f c { type filter hook %s priority 0; }; add rule ip f c %s", hook, rule))
}

func TestProbeOutbound(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	a, b := h.container("a", "10.32.0.1/12"), h.container("b", "10.32.0.2/12")
	b.listenTCP("tcp4", ":80")

	for _, c := range []struct {
		name       string
		in         *space
		hook, rule string
		port       uint16
		want       probe.Outcome
	}{
		{"open port", a, "output", "accept", 80, probe.Answered},
		{"closed port", a, "output", "accept", 9, probe.Answered},
		{"dropped on output", a, "output", "drop", 9, probe.NotSent},
		{"reset on output", a, "output", "tcp dport 9 reject with tcp reset", 9, probe.NotSent},
		{"dropped on input", a, "input", "drop", 9, probe.ReplyDropped},
		{"dropped by the peer", b, "input", "drop", 9, probe.Unanswered},
	} {
		c.in.filter(c.hook, c.rule)
		limit := 10 * time.Second
		if c.want != probe.Answered {
			limit = time.Second
		}

		ctx, cancel := context.WithTimeout(t.Context(), limit)
		var got probe.Outcome
		var err error
		h.in(func() {
			got, err = h.h.ProbeOutbound(ctx, a.path(), "a", netip.AddrPortFrom(netip.MustParseAddr("10.32.0.2"), c.port))
		})
		cancel()
		if got != c.want || err != nil {
			t.Errorf("%s: outcome %d, %v; want %d", c.name, got, err, c.want)
		}
		c.in.run("nft", "flush ruleset")
	}
}

func TestProbeInbound(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	open := a.listenTCP("tcp4", ":80")
	a.listenTCP("tcp4", ":81")
	a.filter("input", "tcp dport 81 drop")
	a.sh("ip link set ethwe down; ip link set ethwe name mesh0; ip link set mesh0 up; ip route add 10.32.0.0/12 via 169.254.53.1 dev mesh0 onlink")
	at := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(netip.MustParseAddr("10.32.0.1"), port) }

	h.in(func() {
		in, err := h.h.Inspect(a.path(), "a", nil)
		if err != nil || in.Name != "mesh0" {
			t.Errorf("Inspect = %+v, %v; want the interface mesh0", in, err)
		}
		got, err := h.h.ProbeInbound(t.Context(), "a", in.MAC, netip.MustParseAddr("10.32.0.2"), []netip.AddrPort{at(80), at(81), at(82)})
		if err != nil {
			t.Errorf("ProbeInbound: %v", err)
		}
		if actual := got[at(80)]; actual != probe.Answered {
			t.Errorf("port 80 = %v, want %v", actual, probe.Answered)
		}
		if actual := got[at(81)]; actual != probe.Unanswered {
			t.Errorf("port 81 = %v, want %v", actual, probe.Unanswered)
		}
		if actual := got[at(82)]; actual != probe.Refused {
			t.Errorf("port 82 = %v, want %v", actual, probe.Refused)
		}
	})

	if half := a.run("ss", "-Htn", "state", "syn-recv"); half != "" {
		t.Errorf("the probe left a half-open connection: %s", half)
	}
	open.SetDeadline(time.Now().Add(moment))
	if _, err := open.Accept(); !os.IsTimeout(err) {
		t.Errorf("the application saw the probe: %v", err)
	}
}

func TestRemovedAddrs(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12", "10.32.0.2/12")
	expect := func(when string, want ...string) {
		t.Helper()
		var got []netip.Prefix
		h.in(func() { got = h.h.RemovedAddrs("a") })
		if !slices.Equal(got, parsePrefixes(want...)) {
			t.Errorf("%s: %v, want %v", when, got, want)
		}
	}

	a.sh("ip addr add 10.32.0.8/12 dev ethwe; ip addr add 10.32.0.9/12 dev ethwe")
	h.attach(a, "a", "10.32.0.1/12")
	expect("after weft removed its own and two others", "10.32.0.8/12", "10.32.0.9/12")
	h.attach(a, "a", "10.32.0.1/12", "10.32.0.8/12")
	expect("after one was assigned", "10.32.0.9/12")
	h.container("a", "10.32.0.1/12")
	expect("after a restart")
}

func TestLostEventsKeepFindings(t *testing.T) {
	h := newTestHost(t)
	h.sh("ip link add lan up type veth peer name lan2; ip link set lan2 up; ip addr add 10.40.0.1/24 dev lan")
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sh("ip addr add 10.32.0.8/12 dev ethwe")
	h.attach(a, "a", "10.32.0.1/12")

	h.h.resetCache(nil)
	var removed []netip.Prefix
	h.in(func() { removed = h.h.RemovedAddrs("a") })
	if !slices.Equal(removed, parsePrefixes("10.32.0.8/12")) {
		t.Errorf("the removed addresses are %v, want 10.32.0.8/12", removed)
	}
	if own := h.h.cache.ownNetworks; !slices.Contains(own, netip.MustParsePrefix("10.40.0.0/24")) {
		t.Errorf("the host's own networks are %v, want 10.40.0.0/24", own)
	}
}

// keepalived deletes its address when it sees that anybody else has, so assigning it must not remove it first.
func TestAssignedAddressStaysInPlace(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sh("ip addr add 10.32.0.8/12 dev ethwe label ethwe:kept; ip addr add 10.32.0.9/32 dev ethwe label ethwe:host")
	h.attach(a, "a", "10.32.0.1/12", "10.32.0.8/12", "10.32.0.9/12")
	a.sh(`ip -o addr | grep 10.32.0.8/12 | grep ethwe:kept && ip -o addr | grep 10.32.0.9/32 | grep ethwe:host &&
		ip -o addr | grep 10.32.0.9/12 && ! ip route | grep 'proto kernel'`)
}

func TestDockerHasIPv6NAT(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	for _, step := range []struct {
		command string
		want    bool
	}{
		{"iptables-nft -t nat -N DOCKER; ip6tables-nft -N DOCKER; ip6tables-nft -t nat -N OTHER", false},
		{"ip6tables-nft -t nat -N DOCKER", true},
		{"nft delete table ip6 nat", false},
		{"nft 'add table ip6 docker-bridges; add chain ip6 docker-bridges nat-PREROUTING'", true},
		{"nft delete table ip6 docker-bridges", false},
		{"ip6tables-legacy -t nat -N DOCKER", true},
	} {
		h.sh(step.command)
		h.in(func() {
			if got, err := h.h.DockerHasIPv6NAT(); got != step.want || err != nil {
				t.Errorf("after %s: DockerHasIPv6NAT() = %v, %v; want %v", step.command, got, err, step.want)
			}
		})
	}
}

func TestMayMasquerade(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	expect := func(want bool, rules string) {
		t.Helper()
		h.in(func() {
			if got, err := h.h.MayMasquerade(netip.MustParseAddr("172.18.0.1")); got != want || err != nil {
				t.Errorf("%s: %v, %v; want %v", rules, got, err, want)
			}
		})
	}

	expect(false, "no rules")
	for _, c := range []struct {
		iptables, nft string
		want          bool
	}{
		{"-s 172.18.0.0/16 ! -o docker_gwbridge -j MASQUERADE", "oifname != docker_gwbridge ip saddr 172.18.0.0/16 masquerade", true},
		{"-s 172.16.0.0/12 -j SNAT --to-source 192.0.2.1", "ip saddr 172.16.0.0/12 snat ip to 192.0.2.1", true},
		{"-o eth0 -j MASQUERADE", "oifname eth0 masquerade", true},
		{"! -s 10.0.0.0/8 -j MASQUERADE", "ip saddr != 10.0.0.0/8 masquerade", true},
		{"-s 172.17.0.0/16 ! -o docker0 -j MASQUERADE", "ip saddr 172.17.0.0/16 masquerade", false},
		{"-s 172.18.0.2 -d 172.18.0.2 -j MASQUERADE", "ip saddr 172.18.0.2 masquerade", false},
		{"-o docker_gwbridge -j MASQUERADE", "oifname docker_gwbridge masquerade", false},
		{"-s 172.18.0.0/16 -j ACCEPT", "ip saddr 172.18.0.0/16 accept", false},
	} {
		for _, iptables := range []string{"iptables-nft", "iptables-legacy"} {
			h.sh(iptables + " -t nat -A POSTROUTING " + c.iptables)
			expect(c.want, iptables+" "+c.iptables)
			h.sh(iptables + " -t nat -F")
		}
		h.run("nft", "add table inet n; add chain inet n out; add rule inet n out "+c.nft)
		expect(c.want, c.nft)
		h.run("nft", "delete table inet n")
	}
}
