package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/internal/hint"
)

// nodeLab is two nodes, and a machine outside the mesh that only the first one is connected to.
type nodeLab struct {
	one, two *testHost
	outside  *space
	a, b     *space // on one
	c        *space // on two
	x, y     *space // in another subnet, on one and on two
}

func newNodeLab(t *testing.T) *nodeLab {
	t.Helper()
	l := &nodeLab{one: newTestHost(t), two: newTestHost(t), outside: newSpace(t)}
	l.two.c.Control = testControl.Next()
	join(t, l.one.tunnel(), l.two.tunnel())
	l.one.sh("ip link add eth0 type veth peer eth0 netns " + l.outside.path())
	l.one.shBoth("ip addr add 192.0.2.1/24 dev eth0; ip link set eth0 up; ip route add default via 192.0.2.9")
	l.outside.shBoth("ip addr add 192.0.2.9/24 dev eth0; ip link set eth0 up; ip route add default via 192.0.2.1")

	for i, h := range []*testHost{l.one, l.two} {
		h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix(fmt.Sprintf("10.32.%d.1/12", i+1))}
		h.c.OwnedPrefixes = parsePrefixes(fmt.Sprintf("10.32.%d.0/24", i+1))
		h.apply()
	}

	l.a, l.b = l.one.pod("a", "10.32.1.2/12"), l.one.pod("b", "10.32.1.3/12")
	l.c = l.two.pod("c", "10.32.2.2/12")
	l.x, l.y = l.one.pod("x", "10.40.0.1/24"), l.two.pod("y", "10.40.0.2/24")
	for _, s := range []*space{l.one.space, l.two.space, l.outside} {
		s.tellsSource()
	}
	return l
}

// pod is a container whose default route is the host.
func (h *testHost) pod(key, addr string) *space {
	h.t.Helper()
	s := h.container(key, addr)
	s.shBoth("ip route add default via " + BridgeAddr.String())
	s.tellsSource()
	return s
}

// tellsSource runs a TCP server on port 80 that returns the client's address.
func (s *space) tellsSource() {
	s.t.Helper()
	var listener net.Listener
	var err error
	s.in(func() { listener, err = net.Listen("tcp", ":80") })
	if err != nil {
		s.t.Fatal(err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			fmt.Fprintln(c, c.RemoteAddr().(*net.TCPAddr).IP)
			c.Close()
		}
	}()
	s.t.Cleanup(func() { listener.Close(); <-done })
}

// sourceAt returns the address that such a server sees. from may be empty.
func (s *space) sourceAt(from, to string, wait time.Duration) (source string, err error) {
	s.in(func() {
		d := net.Dialer{Timeout: wait, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
		var c net.Conn
		if c, err = d.Dial("tcp", to); err == nil {
			defer c.Close()
			c.SetDeadline(time.Now().Add(patience))
			_, err = fmt.Fscanln(c, &source)
		}
	})
	return source, err
}

// nodePath is a connection, and the source that its server must see: "" if it must fail.
type nodePath struct {
	what     string
	from     *space
	to, seen string
}

func checkNodePaths(t *testing.T, paths ...nodePath) {
	t.Helper()
	for _, p := range paths {
		wait := patience
		if p.seen == "" {
			wait = moment
		}
		for _, to := range p.from.families(p.to) {
			if got, err := p.from.sourceAt("", to, wait); got != p.seen {
				t.Fatalf("%s, to %s: the server saw %q (%v), want %q", p.what, to, got, err, p.seen)
			}
			p.seen = twinOf(p.seen)
		}
	}
}

// serviceProxy stands in for kube-proxy: 10.96.0.N is a ClusterIP, and 3008N a NodePort.
const serviceProxy = `nft -f - <<'END'
table ip proxy {
	chain services {
		ip daddr 10.96.0.1 dnat to 10.32.1.2
		ip daddr 10.96.0.2 dnat to 10.32.1.3
		ip daddr 10.96.0.3 dnat to 10.32.2.2
		ip daddr 10.96.0.4 dnat to 10.40.0.1
		ip daddr 10.96.0.5 dnat to 10.40.0.2
		tcp dport 30081 dnat to 10.32.1.2:80
		tcp dport 30083 dnat to 10.32.2.2:80
		tcp dport 30085 dnat to 10.40.0.2:80
	}
	chain in { type nat hook prerouting priority dstnat; jump services; }
	chain out { type nat hook output priority -100; jump services; }
	chain hairpin { type nat hook postrouting priority srcnat; ip saddr 10.32.1.2 ip daddr 10.32.1.2 masquerade; }
}
END`

func TestNodeTraffic(t *testing.T) {
	for _, bridged := range []string{"0", "1"} {
		t.Run("bridge-nf-call-iptables="+bridged, func(t *testing.T) {
			t.Parallel()
			l := newNodeLab(t)
			host := l.one.space
			if _, err := host.try("sysctl", "net.bridge.bridge-nf-call-iptables="+bridged); err != nil && bridged == "1" {
				withoutBridgeNetfilter(t, err)
			}
			host.shBoth(serviceProxy + "\niptables -P FORWARD DROP\nsysctl -e net.bridge.bridge-nf-call-iptables=" + bridged)
			l.one.apply()

			checkNodePaths(t,
				nodePath{"node to its pod", host, "10.32.1.2:80", "169.254.53.1"},
				nodePath{"node to its pod in another subnet", host, "10.40.0.1:80", "169.254.53.1"},
				nodePath{"node to a remote pod", host, "10.32.2.2:80", "10.32.1.1"},
				nodePath{"node to node", host, "10.32.2.1:80", "10.32.1.1"},
				nodePath{"node to a service", host, "10.96.0.3:80", "10.32.1.1"},
				nodePath{"pod to its node", l.a, "192.0.2.1:80", "10.32.1.2"},
				nodePath{"pod to a remote node", l.c, "10.32.1.1:80", "10.32.2.2"},
				nodePath{"egress", l.a, "192.0.2.9:80", "192.0.2.1"},
				nodePath{"egress of another subnet", l.x, "192.0.2.9:80", "192.0.2.1"},
				nodePath{"service on the same node", l.a, "10.96.0.2:80", "10.32.1.2"},
				nodePath{"service on another node", l.a, "10.96.0.3:80", "10.32.1.2"},
				nodePath{"service in another subnet, from there", l.x, "10.96.0.5:80", "10.40.0.1"},
				nodePath{"hairpin", l.a, "10.96.0.1:80", "10.32.1.1"},
				nodePath{"NodePort, local pod", l.outside, "192.0.2.1:30081", "192.0.2.9"},
				nodePath{"NodePort, remote pod", l.outside, "192.0.2.1:30083", "10.32.1.1"},
				nodePath{"NodePort from the mesh, local pod", l.c, "10.32.1.1:30081", "10.32.2.2"},
				nodePath{"NodePort from the mesh, remote pod", l.c, "10.32.1.1:30083", "10.32.1.1"},
				nodePath{"NodePort from another node, remote pod", l.two.space, "10.32.1.1:30083", "10.32.1.1"},

				nodePath{"outside to a pod", l.outside, "10.32.1.2:80", ""},
				nodePath{"outside to a remote pod", l.outside, "10.32.2.2:80", ""},
				nodePath{"to another subnet", l.a, "10.40.0.1:80", ""},
				nodePath{"to another subnet by a service", l.a, "10.96.0.4:80", ""},
				nodePath{"to another subnet by a remote service", l.a, "10.96.0.5:80", ""},
				nodePath{"from another subnet by a service", l.x, "10.96.0.2:80", ""},
				nodePath{"from another subnet by a remote service", l.x, "10.96.0.3:80", ""},
				nodePath{"from another subnet by the node's NodePort", l.x, "192.0.2.1:30081", ""},
				nodePath{"from another subnet by a remote NodePort", l.y, "10.32.1.1:30083", ""},
				nodePath{"to another subnet by a remote NodePort", l.c, "10.32.1.1:30085", ""},
				nodePath{"from another subnet to a remote node", l.y, "10.32.1.1:80", ""},
				nodePath{"node to a remote pod in another subnet", host, "10.40.0.2:80", ""},
			)
			if got, err := host.sourceAt("192.0.2.1", "10.32.2.2:80", patience); got != "10.32.1.1" {
				t.Errorf("from the LAN address: the server saw %q (%v)", got, err)
			}
		})
	}
}

// An allow rule for every source admits a node's outside clients in both families, and a narrower one in neither.
func TestNodeAdmitsAnySource(t *testing.T) {
	t.Parallel()
	l := newNodeLab(t)
	l.one.shBoth(serviceProxy)
	pod := netip.MustParseAddr("10.32.1.2")
	allow := func(source string, firstPort uint16, ports int) {
		l.one.c.Access = Access{Guarded: []netip.Addr{pod}}
		for i := range uint16(ports) {
			g := allow(source, unix.IPPROTO_TCP, firstPort+2*i, firstPort+2*i)
			g.To = pod.As4()
			l.one.c.Access.Rules = append(l.one.c.Access.Rules, g)
		}
		l.one.apply()
	}

	for _, ports := range []int{1, maxUnpacked + 1} {
		allow("0.0.0.0/0", 80, ports)
		checkNodePaths(t, nodePath{"every source", l.outside, "192.0.2.1:30081", "192.0.2.9"})
		allow("0.0.0.0/0", 81, ports)
		checkNodePaths(t, nodePath{"other ports", l.outside, "192.0.2.1:30081", ""})
		allow("0.0.0.0/1", 80, ports)
		checkNodePaths(t, nodePath{"other sources", l.outside, "192.0.2.1:30081", ""})
	}
}

func TestNodeKeepsPrivateServicesClosed(t *testing.T) {
	t.Parallel()
	l := newNodeLab(t)
	// A container's second interface on Docker's gateway bridge.
	docker := newSpace(t)
	l.one.sh("ip link add docker_gwbridge type veth peer eth1 netns " + docker.path() + `
		ip addr add 172.18.0.1/16 dev docker_gwbridge; ip link set docker_gwbridge up
		iptables -t nat -A PREROUTING -p tcp --dport 8080 -j DNAT --to 172.18.0.2:80
		iptables -t nat -A PREROUTING -p tcp --dport 8081 -j DNAT --to 127.0.0.1:80
		sysctl -w net.ipv4.conf.all.route_localnet=1`)
	docker.sh("ip addr add 172.18.0.2/16 dev eth1; ip link set eth1 up; ip route add default via 172.18.0.1")
	docker.tellsSource()

	checkNodePaths(t,
		nodePath{"published port", l.a, "192.0.2.1:8080", "172.18.0.1"},
		nodePath{"unpublished port", l.a, "172.18.0.2:80", ""},
		nodePath{"Docker's network to a pod", docker, "10.32.1.2:80", ""},
		nodePath{"loopback", l.a, "192.0.2.1:8081", ""},
	)
}

func TestNodeReachesItsClients(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	tun := h.tunnel()
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.c.OwnedPrefixes, h.c.Clients.Addrs = parsePrefixes("10.32.1.0/24"), parsePrefixes("10.32.1.7/12")
	h.apply()

	h.misses("10.32.1.7:9") // nothing answers behind the tunnel
	for limit := time.After(patience); ; {
		select {
		case p := <-tun.out:
			if p[0]>>4 == 4 && addrOf(p[nft.Daddr:nft.Daddr+4]) == h.c.Clients.Addrs[0].Addr() {
				return
			}
		case <-limit:
			t.Fatal("no packet for the client entered the tunnel")
		}
	}
}

func TestNodeWithoutTunnel(t *testing.T) {
	t.Parallel()
	l := newNodeLab(t)
	l.one.sh(serviceProxy)
	l.outside.sh("ip addr add 10.32.2.2/32 dev lo") // answers whatever leaks

	l.one.in(func() {
		if err := l.one.h.Stop(); err != nil {
			t.Error(err)
		}
	})
	// The firewall must hold even after the command that `weft stop` prints.
	l.one.sh("ip route flush proto 87 type unreachable")
	checkNodePaths(t,
		nodePath{"probe", l.one.space, "10.32.1.2:80", "169.254.53.1"},
		nodePath{"egress", l.a, "192.0.2.9:80", "192.0.2.1"},
		nodePath{"pod to a remote pod", l.a, "10.32.2.2:80", ""},
		nodePath{"node to a remote pod", l.one.space, "10.32.2.2:80", ""},
		nodePath{"node to a service", l.one.space, "10.96.0.3:80", ""},
	)
	if out := l.outside.run("cat", "/proc/thread-self/net/tcp"); strings.Contains(out, " 0202200A:0050 ") {
		t.Errorf("a connection to 10.32.2.2 left unencrypted:\n%s", out)
	}
}

func TestNodeAcceptsFollowPolicyChains(t *testing.T) {
	t.Parallel()
	for name, setup := range map[string]string{
		"policy accept": "iptables -P FORWARD ACCEPT",
		"policy drop":   "iptables -P FORWARD DROP",
		"final reject":  "iptables -A FORWARD -j REJECT",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newNodeLab(t)
			l.one.echoAt("169.254.53.1:53")
			l.one.sh(setup + `
				iptables -P INPUT DROP; iptables -N POLICY
				iptables -A POLICY -s 10.32.1.2 -j DROP`)
			l.one.apply()
			check := func() {
				t.Helper()
				checkNodePaths(t,
					nodePath{"allowed", l.b, "10.32.2.2:80", "10.32.1.3"},
					nodePath{"allowed egress", l.b, "192.0.2.9:80", "192.0.2.1"},
					nodePath{"denied", l.a, "10.32.1.3:80", ""},
					nodePath{"denied, remote", l.a, "10.32.2.2:80", ""},
					nodePath{"denied egress", l.a, "192.0.2.9:80", ""},
				)
				l.b.reaches("169.254.53.1:53")
				l.a.misses("169.254.53.1:53")
			}

			// The controller adds its jumps behind weft's rules.
			l.one.sh(`iptables -A INPUT -j POLICY
				n=$(iptables -S FORWARD | grep -v -c REJECT); iptables -I FORWARD $n -j POLICY`)
			l.one.apply()
			check()

			// weft's rules are lost, and rewritten.
			l.one.sh("iptables-save | grep -v weft | iptables-restore")
			l.one.apply()
			check()

			l.one.setChangesNoRule()
		})
	}
}

func (h *testHost) setChangesNoRule() {
	h.t.Helper()
	before := h.run("nft", "-a", "-s", "list", "ruleset")
	h.apply()
	for line := range strings.Lines(h.run("nft", "-a", "-s", "list", "ruleset")) {
		if !strings.Contains(before, line) {
			h.t.Errorf("Apply rewrote %s", line)
		}
	}
}

func TestNodeModeCanBeDisabled(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.sh("iptables -P FORWARD DROP; iptables -A FORWARD -i eth9 -j DROP; iptables -A INPUT -i eth9 -j DROP; iptables -P INPUT DROP")
	h.c.PathMTUs = []PathMTU{{netip.MustParsePrefix("10.33.0.0/16"), 1300}}
	h.apply()
	h.container("a", "10.32.0.2/12")
	state := func() string {
		return h.sh(`nft -s list table inet weft; nft -s list table bridge weft; iptables -S
			ip -4 -o addr; ip -4 route show table all; ip rule; bridge -d link | grep -o 'hairpin o[nf]*'`)
	}
	before := state()

	h.c.Node.Enabled = true
	h.apply() // no address yet
	h.c.Node.Addr = netip.MustParsePrefix("10.32.0.1/12")
	h.apply()
	if out := h.run("ip", "route", "get", "10.33.0.1"); !strings.Contains(out, "src 10.32.0.1") ||
		!strings.Contains(out, "mtu 1300") {
		t.Errorf("the node's route over a path with a lower MTU: %s", out)
	}

	h.c.Node = Node{}
	h.apply()
	if after := state(); after != before {
		t.Errorf("before node mode:\n%s\nafter it:\n%s", before, after)
	}
}

func TestNodeReportsOtherFirewalls(t *testing.T) {
	t.Parallel()
	for name, setup := range map[string]string{
		// Both are open enough for a host that is not a node.
		"nftables": `nft 'add table inet f; add chain inet f t { type filter hook forward priority 0; policy drop; }
			add rule inet f t iifname "weft*" oifname "weft*" accept'`,
		"iptables-legacy": `iptables-legacy -P FORWARD DROP; iptables-legacy -A FORWARD -s 10.32.1.2 -j DROP
			iptables-legacy -A FORWARD -i weft+ -o weft+ -j ACCEPT`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newNodeLab(t)
			l.one.sh(setup)
			blocked, ok := errors.AsType[hint.Error](l.one.tryApply())
			if !ok || !strings.Contains(blocked.Error(), name) {
				t.Fatalf("Apply = %v, want an error that names %s", blocked, name)
			}

			l.one.sh(blocked.Hint())
			l.one.apply()
			checkNodePaths(t, nodePath{"egress", l.b, "192.0.2.9:80", "192.0.2.1"})
			if name == "iptables-legacy" { // where a controller would have its rules
				checkNodePaths(t, nodePath{"denied earlier", l.a, "192.0.2.9:80", ""})
			}
		})
	}
}
