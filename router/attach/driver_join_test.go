package attach

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/dev/testenv"
	"weft/docker/plugin"
	"weft/host/netns"
	"weft/router/attach/endpoints"
)

// Docker before 29 starts containers concurrently without naming them, so each may get another's
// address, and they join in any order.
func TestJoinWithSwappedAddresses(t *testing.T) {
	for _, order := range [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		h := joined(t)
		n := h.DockerDriver()
		key := func(i int) string { return dockerID(fmt.Sprint("c", i)) }
		addr := func(i int) netip.Prefix { return pfx(fmt.Sprintf("10.32.0.%d/12", i%3+1)) }
		for i := range 3 {
			h.stored(&attachment{Key: key(i), Addrs: []netip.Prefix{addr(i)}, Networks: []endpoint{{Network: "weft", ID: "old", Addr: addr(i).Addr()}}})
		}
		h.Restore()

		for range 3 {
			if _, ok := n.lendKeptAddr(t.Context(), wholeRange, endpoints.Request{}); !ok {
				t.Fatal("a stopped container's address is not returned")
			}
		}
		for _, i := range order {
			if err := n.AddEndpoint(t.Context(), plugin.Endpoint{Network: "weft", ID: key(i), Addr: addr(i + 1)}); err != nil {
				t.Fatal(err)
			}
			if _, err := n.takeAddress(key(i), n.pendingEndpoint(key(i)), "", "new", Access{}); err != nil {
				t.Fatalf("order %v: container %d could not take its address: %v", order, i, err)
			}
			h.allocatorAgrees()
		}

		for i := range 3 {
			if got := h.store.txData.attached[key(i)].Addrs; !slices.Equal(got, []netip.Prefix{addr(i + 1)}) {
				t.Errorf("order %v: container %d has %v, want %v", order, i, got, addr(i+1))
			}
		}
		if len(h.store.txData.attached) != 3 {
			t.Errorf("order %v leaves %d attachments, want 3", order, len(h.store.txData.attached))
		}
	}
}

func TestEndpointOptionsOfSeveralNetworks(t *testing.T) {
	h := joined(t)
	n := h.DockerDriver()
	nsid, err := netns.ID(ownNetNS)
	if err != nil {
		t.Fatal(err)
	}
	join := func(id, subnet string, mtu int, name string, sysctls ...string) error {
		t.Helper()
		if err := n.AddNetwork(t.Context(), plugin.Network{ID: id, Subnet: pfx(subnet), MTU: mtu}); err != nil {
			t.Fatal(err)
		}
		addr, err := n.RequestAddress(t.Context(), pfx(subnet), netip.Prefix{}, netip.Addr{}, "web")
		if err == nil {
			err = n.AddEndpoint(t.Context(), plugin.Endpoint{Network: id, ID: id, Addr: addr, Interface: name, Sysctls: sysctls})
		}
		if err == nil {
			_, err = n.takeAddress(engineID, n.pendingEndpoint(id), ownNetNS, nsid, Access{})
		}
		return err
	}

	const arp = "net.ipv4.conf.IFNAME.arp_ignore=2"
	if err := join("a", "10.32.1.0/24", 1300, "mesh0"); err != nil {
		t.Fatal(err)
	}
	if err := join("b", "10.32.2.0/24", 1350, "mesh0", arp); err != nil {
		t.Fatal(err)
	}
	if p := h.desiredInterface(h.store.txData.attached[engineID]); p.Name != "mesh0" || p.MaxMTU != 1300 || !slices.Equal(p.Sysctls, []string{arp}) {
		t.Errorf("port = %+v, want the name mesh0, the MTU 1300 and the ARP sysctl", p)
	}

	if err := join("c", "10.32.3.0/24", 0, ""); err == nil || !strings.Contains(err.Error(), "both mesh0 and ethwe") {
		t.Errorf("join with another interface name = %v, want an error that names both", err)
	}
	if err := join("d", "10.32.4.0/24", 0, "mesh0", "net.ipv4.conf.IFNAME.none=1"); err == nil {
		t.Error("accepted an unknown sysctl")
	}
}

// Docker before 28 starts the container whatever happens after Join.
func TestFailedLateJoinIsReported(t *testing.T) {
	h := joined(t)
	n := h.DockerDriver()
	defer n.close()
	addr, err := n.RequestAddress(t.Context(), wholeRange, netip.Prefix{}, netip.Addr{}, "")
	if err == nil {
		err = n.AddEndpoint(t.Context(), plugin.Endpoint{Network: "weft", ID: "e", Addr: addr})
	}
	if err != nil {
		t.Fatal(err)
	}

	if _, err := n.JoinSandbox(t.Context(), "weft", "e", plugin.Sandbox{Path: "/netns"}); err == nil {
		t.Error("accepted a join although Docker's processes are not visible")
	}

	testenv.NeedRoot(t)
	root := t.TempDir()
	if _, err := n.JoinSandbox(t.Context(), "weft", "e", plugin.Sandbox{Path: "/netns", Root: root}); err != nil {
		t.Fatal(err)
	}

	// A namespace without a container's process.
	if err := os.WriteFile(root+"/netns", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("unshare", "--net="+root+"/netns", "true").CombinedOutput(); err != nil {
		t.Fatalf("unshare: %v\n%s", err, out)
	}
	defer unix.Unmount(root+"/netns", unix.MNT_DETACH)
	until(t, "the failure is reported", func() bool { return len(n.Notices()) > 0 })
	if got := n.Notices()[0].Message; !strings.Contains(got, addr.Addr().String()+" is not on the mesh") {
		t.Errorf("problem = %q, want it to say that %v is not on the mesh", got, addr.Addr())
	}

	if err := n.Leave(t.Context(), "e"); err != nil || len(n.Notices()) > 0 {
		t.Errorf("Leave = %v, problems %v; want neither", err, n.Notices())
	}
}

// endpointOnWeft obtains an address, and creates the endpoint e with it.
func endpointOnWeft(t *testing.T, n *DockerDriver) {
	t.Helper()
	addr, err := n.RequestAddress(t.Context(), wholeRange, netip.Prefix{}, netip.Addr{}, "")
	if err == nil {
		err = n.AddEndpoint(t.Context(), plugin.Endpoint{Network: "weft", ID: "e", Addr: addr})
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Docker repeats a Join whose response was lost, which the next router has also resumed.
func TestLeaveEndsRepeatedJoin(t *testing.T) {
	n := joined(t).DockerDriver()
	defer n.close()
	endpointOnWeft(t, n)
	var joins []*backgroundJoin
	for range 2 {
		if _, err := n.JoinSandbox(t.Context(), "weft", "e", plugin.Sandbox{Path: "/netns", Root: t.TempDir()}); err != nil {
			t.Fatal(err)
		}
		n.mu.Lock()
		joins = append(joins, n.backgroundJoins["e"])
		n.mu.Unlock()
	}

	if err := n.Leave(t.Context(), "e"); err != nil {
		t.Fatal(err)
	}
	for i, j := range joins {
		select {
		case <-j.done:
		default:
			t.Errorf("join %d continues after Leave", i+1)
			j.cancel()
			<-j.done
		}
	}
}

func TestFailedJoinExpires(t *testing.T) {
	h := joined(t)
	n := h.DockerDriver()
	endpointOnWeft(t, n)
	if _, err := n.JoinSandbox(t.Context(), "weft", "e", plugin.Sandbox{Path: "/netns"}); err == nil {
		t.Fatal("accepted a join although Docker's processes are not visible")
	}
	n.expireLeases(time.Now().Add(2 * endpoints.CallTimeout))
	if got := h.given(); got != 0 {
		t.Errorf("%d addresses remain allocated although Docker never deleted the endpoint, want 0", got)
	}
}
