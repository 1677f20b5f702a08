package integration

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A node reaches workloads on all hosts and routes their egress, with or without its router. A host without the
// flag does neither, and neither does a former node.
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

	killRouter(t, node)
	do(t, node, "launch")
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
}

func TestResetOfNodeNamesForwarding(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "node")[0]
	do(t, h, "launch", "--node")
	said := sh(t, h, weft+" reset 2>&1; grep -qx 1 /proc/sys/net/ipv4/ip_forward")
	if !strings.Contains(unwrapped(said), "ip_forward stays enabled") {
		t.Errorf("the reset does not say that forwarding stays enabled:\n%s", said)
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
