package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// A node reaches workloads on all hosts and routes their egress, with or without its router. A host without the
// flag does neither, and neither does a former node.
//
//weft:stage kernel-hosts
func TestNodeMode(t *testing.T) {
	netlab.Require(t, "root", "iptables", "nft")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "node", "plain", "outside")
	node, plain, outside := hs[0], hs[1], hs[2]
	launchMesh(t, hs[:2], "--node")
	waitPeers(t, node, plain)
	own := nodeAddress(t, node)
	near, far := attachWorkload(t, node, "near"), attachWorkload(t, plain, "far")
	for _, w := range []*workload{near, far} {
		if _, _, err := w.Run("ip", "route", "replace", "default", "via", "169.254.53.1"); err != nil {
			t.Fatal(err)
		}
	}
	// Docker sets the same policy.
	sh(t, node, "iptables -P FORWARD DROP")
	for _, at := range []doer{node, outside, near, far} {
		serveSource(t, at)
	}

	works := func() {
		t.Helper()
		seenAs(t, node, near.addr, "169.254.53.1")
		seenAs(t, node, far.addr, own)
		seenAs(t, far, own, far.addr)
		seenAs(t, near, node.Addr().String(), near.addr)
		seenAs(t, near, outside.Addr().String(), node.Addr().String())
	}
	closed := func(from doer, to string) {
		t.Helper()
		if got, err := sourceSeen(from, to); err == nil {
			t.Errorf("%s is reachable, from %s", to, got)
		}
	}

	works()
	closed(plain, far.addr)
	closed(far, outside.Addr().String())
	if out, _, _ := node.Run(weft, "doctor"); !strings.Contains(out, "this host is "+own+"/12") {
		t.Errorf("weft doctor does not name the host's address %s:\n%s", own, out)
	}
	refused(t, node, []string{"expose"}, "node mode")

	killRouter(t, node)
	works()
	do(t, node, "launch", "--resume")
	if again := nodeAddress(t, node); again != own {
		t.Errorf("the node's address changed from %s to %s", own, again)
	}
	works()

	// A subnet that comes into use around the node's address would share it with the node.
	subnet := netip.PrefixFrom(netip.MustParseAddr(own), 24).Masked()
	other, err := node.Workload("other")
	if err != nil {
		t.Fatal(err)
	}
	do(t, node, "attach", "net:"+subnet.String(), "netns:"+other.NetNSPath())
	eventually(t, 30*time.Second, "the node leaves the subnet", func() error {
		own = nodeAddress(t, node)
		if subnet.Contains(netip.MustParseAddr(own)) {
			return fmt.Errorf("it has %s", own)
		}
		return nil
	})
	seenAs(t, node, far.addr, own)

	carriesData := openConnection(t, node, near, near.addr)
	killRouter(t, node)
	do(t, node, "launch", "--node=false")
	eventually(t, 30*time.Second, "nothing remains of node mode", func() error {
		left := sh(t, node, "ip -4 -o addr; nft list table inet weft; "+weft+" report")
		for _, trace := range []string{"inet " + own + "/", "node-", "weft-node", `"Node"`} {
			if strings.Contains(left, trace) {
				return fmt.Errorf("%q is in\n%s", trace, left)
			}
		}
		return nil
	})
	seenAs(t, near, far.addr, near.addr)
	closed(node, near.addr)
	closed(near, outside.Addr().String())
	if carriesData() {
		t.Error("a connection from the host to its container outlasts node mode")
	}
}

// openConnection connects to port 81 of an address, and returns a function that reports whether the server still
// receives what the client sends.
func openConnection(t *testing.T, from, to doer, addr string) (carriesData func() bool) {
	t.Helper()
	var l net.Listener
	if err := to.Do(func() (err error) { l, err = net.Listen("tcp4", ":81"); return err }); err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	var client net.Conn
	if err := from.Do(func() (err error) { client, err = net.DialTimeout("tcp4", addr+":81", 10*time.Second); return err }); err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); server.Close() })

	send := func(wait time.Duration) error {
		if _, err := client.Write([]byte{1}); err != nil {
			return err
		}
		return testenv.ReadWithin(server, wait)
	}
	began := time.Now()
	if err := send(30 * time.Second); err != nil {
		t.Fatalf("a new connection carries no data: %v", err)
	}

	// Silence means little unless it lasts much longer than delivery takes on this machine.
	wait := time.Second + 10*time.Since(began)
	return func() bool { return send(wait) == nil }
}

// A node forwards to its own uplink. When a host gives up its exit node and becomes a node in one step, no packet that
// was meant for the exit node may go there.
func TestExitUserBecomesNode(t *testing.T) {
	netlab.Require(t, "root", "nft")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "rented", "home")
	rented, home := hs[0], hs[1]
	server := newExitTarget(t, lab, rented, home)
	do(t, rented, "launch", "--no-port-mapping")
	do(t, rented, "expose", "--route", "0.0.0.0/0", "--network", "weft")
	do(t, home, "launch", "--no-port-mapping", "--accept-exit=weft", do(t, rented, "token"))
	app := attachWorkload(t, home, "app")
	seenAs(t, app, exitTarget, rented.Addr().String())

	sh(t, server, "nft 'table ip seen { counter leaked {}; chain in { type filter hook prerouting priority 0; "+
		"udp dport 9 ip saddr != "+rented.Addr().String()+" counter name leaked; }; }'")
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	var sender sync.WaitGroup
	defer sender.Wait()
	defer stop()
	sender.Go(func() {
		app.Do(func() error {
			// Each datagram is a new flow, which no conntrack entry of the exit node's route covers.
			for tick := time.Tick(200 * time.Microsecond); ctx.Err() == nil; <-tick {
				if c, err := net.Dial("udp4", exitTarget+":9"); err == nil {
					c.Write([]byte{1})
					c.Close()
				}
			}
			return nil
		})
	})

	do(t, home, "set", "--accept-exit=", "--node")
	nodeAddress(t, home)
	if counted := sh(t, server, "nft list counter ip seen leaked"); !strings.Contains(counted, "packets 0 ") {
		t.Errorf("packets have taken the host's own uplink:\n%s", counted)
	}
}

func TestResetOfNodeNamesForwarding(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "node")[0]
	allowIPv6Forwarding(t, h)
	do(t, h, "launch", "--node", "--ipv6")
	nodeAddress(t, h)
	said := unwrapped(sh(t, h, weft+" reset 2>&1; grep -qx 1 /proc/sys/net/ipv4/ip_forward"))
	if !strings.Contains(said, "ip_forward stays enabled") {
		t.Errorf("the reset does not say that forwarding stays enabled:\n%s", said)
	}

	// The setting is missing before Linux 6.17.
	const isForced = "grep -sx 1 /proc/sys/net/ipv6/conf/all/force_forwarding || true"
	hint := commandIn(said, "sysctl -w")
	if forced := sh(t, h, isForced) != ""; forced != (hint != "") {
		t.Fatalf("IPv6 forwarding is forced: %t, but the reset says:\n%s", forced, said)
	}
	sh(t, h, hint)
	if sh(t, h, isForced) != "" {
		t.Errorf("IPv6 forwarding is still forced after %s", hint)
	}
}

// nodeAddress waits until a node has an address of its own, and returns it.
func nodeAddress(t *testing.T, h *netlab.Host) string {
	t.Helper()
	var r struct {
		Node struct{ Address netip.Prefix }
	}
	eventually(t, 30*time.Second, h.Name()+" has a node address", func() error {
		err := json.Unmarshal([]byte(do(t, h, "report")), &r)
		if err == nil && !r.Node.Address.IsValid() {
			return errText("it has none")
		}
		return err
	})
	return r.Node.Address.Addr().String()
}

// serveSource runs a server on TCP port 80 that returns the client's address.
func serveSource(t *testing.T, at doer) {
	t.Helper()
	var l net.Listener
	if err := at.Do(func() (err error) { l, err = net.Listen("tcp4", ":80"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			fmt.Fprintln(c, c.RemoteAddr().(*net.TCPAddr).IP)
			c.Close()
		}
	}()
}

func sourceSeen(from doer, to string) (source string, err error) {
	return sourceSeenWithin(from, to, time.Second)
}

// sourceSeenWithin is sourceSeen with another timeout for the connection.
func sourceSeenWithin(from doer, to string, wait time.Duration) (source string, err error) {
	err = from.Do(func() error {
		c, err := net.DialTimeout("tcp4", to+":80", wait)
		if err != nil {
			return err
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(10 * time.Second))
		_, err = fmt.Fscanln(c, &source)
		return err
	})
	return source, err
}

// seenAs waits until a connection to a serveSource server succeeds, and arrives from the given address.
func seenAs(t *testing.T, from doer, to, want string) {
	t.Helper()
	eventually(t, 30*time.Second, to+" sees the source "+want, func() error {
		got, err := sourceSeen(from, to)
		if err == nil && got != want {
			return fmt.Errorf("it sees %s", got)
		}
		return err
	})
}
