package integration

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// These are the numbers of addresses that a host owns in the default range.
const (
	firstGrant     = 256
	keeperShare    = firstGrant + 1<<16 // with a keeper's reserve of the free range
	networkGrant   = 16                 // a first grant in a /22
	networkReserve = 128                // a keeper's reserve in a /22
)

// awaitSpace waits until each host owns at least n addresses, which it requests in the background.
func awaitSpace(t *testing.T, n int, hs ...*netlab.Host) {
	t.Helper()
	for _, h := range hs {
		eventually(t, 60*time.Second, fmt.Sprint(h.Name(), " owns ", n, " addresses"), func() error {
			out := do(t, h, "report", "-f", "{{range .IPAM.Owners}}{{if eq .ID $.Router.ID}}{{.IPs}}{{end}}{{end}}")
			if has, _ := strconv.Atoi(out); has < n {
				return fmt.Errorf("it owns %q", out)
			}
			return nil
		})
	}
}

// reservesAddresses allocates n addresses in a subnet on a host, as n containers would.
func reservesAddresses(t *testing.T, h *netlab.Host, subnet netip.Prefix, n int) {
	t.Helper()
	call := apiOf(h)
	for i := range n {
		if err := call("POST", fmt.Sprintf("/ip/%v-%d/%v", subnet.Addr(), i, subnet), nil); err != nil {
			t.Fatalf("%s: address %d in %v: %v", h.Name(), i, subnet, err)
		}
	}
}

// The first host dies while a worker is partitioned from both other hosts. Containers still start everywhere.
//
//weft:stage any-docker
func TestFailover(t *testing.T) {
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1", "host2", "worker")
	first, second, worker := hs[0], hs[1], hs[2]
	withNetwork(t, hs[:2])
	if err := worker.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	join(t, worker, do(t, first, "token"), "--ephemeral", first.Addr().String())
	waitPeers(t, hs...)

	createNetwork(t, first, "shop")
	createNetwork(t, worker, "shop")
	_, shop := serveOn(t, first, "shop", "db")
	awaitSpace(t, keeperShare+networkReserve, second)
	awaitSpace(t, firstGrant+networkGrant, worker)
	says(t, second, 60*time.Second, []string{"report", "-f", "{{len .IPAM.Electors}} voters"}, "2 voters")

	// Cut the links first, so that the dead host's kernel refuses nothing.
	for _, h := range hs[1:] {
		if err := lab.Cut(first, h); err != nil {
			t.Fatal(err)
		}
	}
	if err := lab.Cut(second, worker); err != nil {
		t.Fatal(err)
	}
	if err := first.Kill(); err != nil {
		t.Fatal(err)
	}
	leavesBroken(first, "router", "was killed")

	// A new network, usually before the failure is detected.
	createNetwork(t, second, "blog")
	serveOn(t, second, "blog", "blog")
	serveOn(t, second, "weft", "plain")

	// A network that the survivor never had, and one that the worker has but never used.
	createNetwork(t, second, "shop")
	db, subnet := serveOn(t, second, "shop", "db")
	job, subnetOfJob := serveOn(t, worker, "shop", "job")
	if subnet != shop || subnetOfJob != shop {
		t.Fatalf("shop was %v, and is now %v and %v", shop, subnet, subnetOfJob)
	}

	if err := lab.Heal(second, worker); err != nil {
		t.Fatal(err)
	}
	waitPeers(t, second, worker)
	// The worker needs more than its own grant.
	reservesAddresses(t, worker, shop, 40)
	reservesAddresses(t, second, shop, 40)
	job.fetches(t, db)

	// A new explicit subnet needs the dead host's space. The error names that host and a command that works.
	createNetwork(t, second, "--subnet", "10.32.0.0/24", "fixed")
	out, stderr, err := second.Run("docker", "run", "-d", "--stop-timeout", "0", "--name", "late", "--network", "fixed",
		"busybox", "sleep", "1000")
	command := regexp.MustCompile(`weft (rmpeer --force host1)`).FindStringSubmatch(stderr)
	if err == nil || !strings.Contains(stderr, "(host1), which this host cannot reach") || command == nil {
		t.Fatalf("docker run in a subnet of the dead host: %v\n%s%s", err, out, stderr)
	}
	do(t, second, strings.Fields(command[1])...)
	docker(t, second, "start", "late")
}

// In a mesh of release 0.3.0, the first host owns all of a subnet that only it uses. The upgrade spreads it.
//
//weft:stage variants
func TestFailoverAfterUpgrade(t *testing.T) {
	variant(t, true)
	netlab.Require(t, "root", "git", "go", "busybox", "dig")
	old := released(t, release030)
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	install(t, old, hs...)
	launchMesh(t, hs)
	subnet := netip.MustParsePrefix("10.33.0.0/22")
	reservesAddresses(t, hs[0], subnet, 10)

	upgradeTogether(t, hs...)
	awaitSpace(t, keeperShare+networkReserve, hs[1:]...)
	waitPeers(t, hs...)

	for _, h := range hs[1:] {
		if err := lab.Cut(hs[0], h); err != nil {
			t.Fatal(err)
		}
	}
	var addrs []string
	for _, h := range hs {
		reservesAddresses(t, h, subnet, 30)
		out, stderr, err := h.Run("sh", "-ec", fmt.Sprintf(
			"for i in $(seq 0 29); do busybox wget -q -O - http://127.0.0.1:6784/ip/%v-$i; echo; done", subnet.Addr()))
		if err != nil {
			t.Fatalf("%s: %v\n%s", h.Name(), err, stderr)
		}
		addrs = append(addrs, strings.Fields(out)...)
	}
	slices.Sort(addrs)
	if len(slices.Compact(addrs)) != 90 {
		t.Errorf("the three hosts do not have 90 distinct addresses: %v", addrs)
	}
}
