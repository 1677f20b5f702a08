package attach

import (
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"weft/host"
	"weft/host/netns"
)

// An interface gets its MTU from the latest reconciliation, not from the previous one.
func TestInterfacesGetTheLatestMTU(t *testing.T) {
	h := newRealHost(t)
	c1 := dockerID("c1")
	pid := h.process()
	h.engine.pids[c1] = pid
	if _, err := h.Attach(t.Context(), Request{Container: c1}); err != nil {
		t.Fatal(err)
	}
	wires := func(mtu int) {
		t.Helper()
		if errs := h.ApplyInterfaces(InterfaceSettings{MTU: mtu}); len(errs) > 0 {
			t.Error(errs)
		}
		if out, err := exec.Command("ip", "link").CombinedOutput(); err != nil || !strings.Contains(string(out), fmt.Sprintf("mtu %d qdisc noqueue master weft", mtu)) {
			t.Errorf("want mtu %d: %v\n%s", mtu, err, out)
		}
	}

	for _, mtu := range []int{1400, 1300, 1350} {
		links := InterfaceSettings{MTU: mtu}
		// The lock stands for an operation in progress.
		unlock, _ := h.keyLocks.Try(c1)
		for range 2 {
			if errs := h.ApplyInterfaces(links); len(errs) > 0 {
				t.Error(errs)
			}
		}
		select {
		case <-h.poked:
			t.Error("a reconciliation was requested while the container was locked")
		default:
		}

		unlock()
		select {
		case <-h.poked:
		default:
			t.Fatal("no reconciliation was requested after an operation")
		}
		wires(mtu)
		// The new MTU applies in one reconciliation.
		wires(mtu + 10)
	}
}

// Only containers that send DNS queries to Docker's bridge get a route to it, because the route prevents Docker from
// connecting the container to that bridge later.
func TestBridgeRouteOnlyForItsDNSClients(t *testing.T) {
	bridge := netip.MustParseAddr("172.17.0.1")
	var cs Manager
	cs.interfaceSettings.Store(&InterfaceSettings{Servers: []netip.Addr{host.BridgeAddr, bridge}})
	for _, c := range []struct {
		servers []netip.Addr
		want    int
	}{{nil, 2}, {[]netip.Addr{bridge}, 1}, {[]netip.Addr{host.BridgeAddr}, 1}, {[]netip.Addr{}, 0}} {
		if got := cs.desiredInterface(&attachment{Servers: c.servers}).DNS; len(got) != c.want || (len(c.servers) == 1 && got[0] != c.servers[0]) {
			t.Errorf("with the DNS servers %v, the port has %v, want %d of them", c.servers, got, c.want)
		}
	}
}

func TestRemoveExitRoutes(t *testing.T) {
	for _, tc := range []struct {
		name      string
		a         attachment
		wantRoute bool
	}{
		{"a Docker container", attachment{Key: dockerID("c1")}, false},
		{"a workload on an internal network", attachment{Key: "podman:c1:eth0", Workload: workloadInfo{Internal: true}}, false},
		{"a workload that a node routes anyway", attachment{Key: "podman:c1:eth0"}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			h := newRealHost(t)
			a, addr := tc.a, pfx("10.32.0.9/12")
			a.NetNS, a.Addrs = pidNetNS(h.process()), []netip.Prefix{addr}
			var err error
			if a.NSID, err = netns.ID(a.NetNS); err != nil {
				t.Fatal(err)
			}
			h.stored(&a)
			exit := []host.InterfaceRoute{{Prefix: host.Internet, Source: addr.Addr()}}
			if _, err := h.opts.Host.Attach(host.InterfaceConfig{NetNS: a.NetNS, Key: a.Key, Addrs: a.Addrs, Routes: exit}); err != nil {
				t.Fatal(err)
			}

			h.RemoveExitRoutes()
			routes, err := exec.Command("nsenter", "--net="+a.NetNS, "ip", "-4", "route", "show", "table", "all").CombinedOutput()
			if err != nil {
				t.Fatalf("list the routes: %v\n%s", err, routes)
			}
			if got := strings.Contains(string(routes), "default via"); got != tc.wantRoute {
				t.Errorf("default route: %t, want %t\n%s", got, tc.wantRoute, routes)
			}
		})
	}
}
