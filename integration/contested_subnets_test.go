package integration

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// These tests fill the range except for one subnet, so that every new network needs that one.

var lastSubnet = netip.MustParsePrefix("10.40.15.0/24")

// launchNearlyFull creates a mesh in which only lastSubnet is free. Removing the network filler-24 from the first host
// frees another. flags are for that host.
func launchNearlyFull(t *testing.T, hs []*netlab.Host, flags ...string) {
	t.Helper()
	launchMesh(t, hs, append(flags, "--ipalloc-range", smallRange, "--ipalloc-default-subnet", "10.40.0.0/21")...)
	waitPeers(t, hs...)
	for _, h := range hs {
		if !h.HasRunDocker() {
			continue
		}
		if err := h.ImportImage("busybox"); err != nil {
			t.Fatal(err)
		}
		hasNetwork(t, h)
	}

	for _, subnet := range []string{"10.40.8.0/22", "10.40.12.0/23", "10.40.14.0/24"} {
		_, bits, _ := strings.Cut(subnet, "/")
		createNetwork(t, hs[0], "--subnet", subnet, "filler-"+bits)
	}
	for _, h := range hs {
		says(t, h, 30*time.Second, []string{"networks"}, "filler-22", "filler-23", "filler-24")
	}
}

// inLastSubnet creates a network without --subnet, with a container on each host.
func (l *projectLab) inLastSubnet(network string, hs ...*netlab.Host) *visit {
	l.t.Helper()
	v := &visit{l: l, network: network}
	for _, h := range hs {
		v.extendTo(h)
		if v.subnet != lastSubnet {
			l.t.Fatalf("%s: the network %s has %v, want %v", h.Name(), network, v.subnet, lastSubnet)
		}
	}
	return v
}

// listsNetwork waits until `weft networks` has a row, whose cells are given with single spaces between them.
func listsNetwork(t *testing.T, h *netlab.Host, row string) {
	t.Helper()
	eventually(t, 30*time.Second, h.Name()+" lists "+row, func() error {
		out := do(t, h, "networks")
		for line := range strings.Lines(out) {
			if slices.Equal(strings.Fields(line), strings.Fields(row)) {
				return nil
			}
		}
		return errText(out)
	})
}

// stopAndRemove stops the router on a host, and removes that host from the mesh.
func stopAndRemove(t *testing.T, h, by *netlab.Host) {
	t.Helper()
	do(t, h, "stop")
	eventually(t, 30*time.Second, "remove "+h.Name(), func() error {
		if _, stderr, err := by.Run(weft, "rmpeer", "--force", h.Name()); err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		return nil
	})
}

// Both sides of a partition assign the last subnet, to different names. When it heals, the networks stay apart.
func TestPartitionAssignsOneSubnetTwice(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	projects := &projectLab{t: t, lab: newLab(t)}
	hs := newHosts(t, projects.lab, netlab.HostOptions{Docker: true}, "host1", "host2", "host3")
	launchNearlyFull(t, hs)
	// After this project, each host owns a part of the subnet.
	projects.inLastSubnet("earlier", hs...).end()
	for _, h := range hs {
		stopsReporting(t, h, "weft networks", lastSubnet.String())
	}

	for _, h := range hs[:2] {
		projects.must(projects.lab.Cut(h, hs[2]))
	}
	blog := projects.inLastSubnet("blog", hs[:2]...)
	shop := projects.inLastSubnet("shop", hs[2])
	shop.run(hs[2])

	projects.keepsApart(blog, shop, func() {
		for _, h := range hs[:2] {
			projects.must(projects.lab.Heal(h, hs[2]))
		}
		waitPeers(t, hs...)
		for _, h := range hs {
			conflict := "the networks blog, shop share the subnet " + lastSubnet.String()
			says(t, h, 30*time.Second, []string{"status"}, conflict)
			if out, _ := outputOf(h, "weft doctor"); !strings.Contains(unwrapped(out), conflict) {
				t.Errorf("%s: doctor does not report the conflict:\n%s", h.Name(), out)
			}
		}
		blog.works()
		shop.works()
	})

	for _, v := range []*visit{blog, shop} {
		want := sorted(v.members[0].addrs[v.network].String(), v.members[1].addrs[v.network].String())
		for _, r := range v.members {
			if got, err := r.lookUp("visitor", false); !slices.Equal(got, want) {
				t.Errorf("%v resolves the alias of both networks to %v (%v), want %v", r, got, err, want)
			}
		}
	}

	listsNetwork(t, hs[0], "blog 10.40.15.0/24 - 2/254 host1,host2")
	listsNetwork(t, hs[0], "shop 10.40.15.0/24 - 0/254 host3")
	shop.end()
}

// A host with a route and an import for a network is removed, and returns when another network has that subnet.
func TestRouteAndImportReturn(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	projects := &projectLab{t: t, lab: newLab(t)}
	cloud := newHosts(t, projects.lab, netlab.HostOptions{Docker: true}, "cloud")[0]
	office := newHosts(t, projects.lab, netlab.HostOptions{}, "office")[0]
	newLAN(t, projects.lab, office)
	reverses(t, office, "127.0.0.1:5432", "database")
	launchNearlyFull(t, []*netlab.Host{cloud, office}, "--accept-routes")

	isServed := func(v *visit) {
		t.Helper()
		r := v.members[0]
		seenAs(t, r, lanMachine, "192.168.1.1")
		eventually(t, 30*time.Second, r.name+" reaches the import", func() error {
			addrs, err := r.lookUp("db", false)
			if len(addrs) != 1 {
				return fmt.Errorf("db resolves to %v: %w", addrs, err)
			}
			_, err = asks(r, addrs[0]+":5432", "")
			return err
		})
	}

	blog := projects.inLastSubnet("blog", cloud)
	says(t, office, 30*time.Second, []string{"networks"}, "blog")
	do(t, office, "expose", "--route", lanPrefix, "--network", "blog")
	imported := do(t, office, "expose", "--import", "db.blog:5432")
	isServed(blog)

	stopAndRemove(t, office, cloud)
	blog.end()
	stopsReporting(t, cloud, "weft networks", lastSubnet.String())
	shop := projects.inLastSubnet("shop", cloud)
	stranger := shop.members[0]

	isNotServed := func() {
		t.Helper()
		projects.must(concurrently([]func() error{
			func() error { return checkUnreachable(stranger, lanMachine+":80") },
			func() error { return checkUnreachable(stranger, imported+":5432") },
		}))
		if addrs, _ := stranger.lookUp("db", false); len(addrs) > 0 {
			t.Fatalf("%v resolves the import of another network to %v", stranger, addrs)
		}
	}

	do(t, office, "launch", "--resume")
	eventually(t, 60*time.Second, "the import and the route are reported", func() error {
		isNotServed()
		out := do(t, office, "status")
		if !strings.Contains(out, "db is disconnected") || !strings.Contains(out, "has no network blog") {
			return errText(out)
		}
		return nil
	})

	waitPeers(t, cloud, office)
	listsNetwork(t, office, "shop 10.40.15.0/24 - 1/254 cloud")
	if out := do(t, office, "status"); strings.Contains(out, "(network shop)") {
		t.Errorf("the status shows the import on another network:\n%s", out)
	}
	isNotServed()

	docker(t, cloud, "network", "rm", "filler-24")
	stopsReporting(t, office, "weft networks", "filler-24")
	blog = &visit{l: projects, network: "blog"}
	blog.extendTo(cloud)
	isServed(blog)
	isNotServed()
}

// checkUnreachable returns an error if a TCP connection to an address and port succeeds.
func checkUnreachable(from *replica, to string) error {
	var conn net.Conn
	if err := from.Do(func() error { conn, _ = net.DialTimeout("tcp", to, silenceWait); return nil }); err != nil {
		return err
	}
	if conn == nil {
		return nil
	}
	conn.Close()
	return fmt.Errorf("%v connects to %s", from, to)
}

// A removed host of release 0.5.0 would not check its containers if it returned, so it keeps its subnet until it is
// evicted.
//
//weft:stage variants
func TestRemovedOlderHostKeepsSubnet(t *testing.T) {
	variant(t, true)
	netlab.Require(t, "root", "current-docker")
	old := released(t, release050)
	projects := &projectLab{t: t, lab: newLab(t)}
	hs := newHosts(t, projects.lab, netlab.HostOptions{Docker: true}, "host1", "runner")
	install(t, old, hs[1])
	launchNearlyFull(t, hs)

	projects.inLastSubnet("job", hs[1])
	listsNetwork(t, hs[0], "job 10.40.15.0/24 - 1/254 runner")
	stopAndRemove(t, hs[1], hs[0])
	leavesBroken(hs[1], "router", "the router was stopped")

	listsNetwork(t, hs[0], "job 10.40.15.0/24 - 0/254 runner (removed)")
	createNetwork(t, hs[0], "next")
	_, err := hs[0].Docker("run", "--rm", "--network", "next", "busybox", "true")
	if !strings.Contains(fmt.Sprint(err), "0.5.0 or earlier still hold 10.40.15.0/24 (runner)") {
		t.Errorf("a container on a new network: %v; want an error that names the subnet and its host", err)
	}

	do(t, hs[0], "evict", "--force", "runner")
	stopsReporting(t, hs[0], "weft networks", "(removed)")
	if _, subnet := serveOn(t, hs[0], "next", "web"); subnet != lastSubnet {
		t.Errorf("the new network has %v, want %v", subnet, lastSubnet)
	}
}
