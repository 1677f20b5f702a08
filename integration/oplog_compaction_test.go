package integration

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// After 300 grants the oplogs exceed the compaction threshold. The voters agree on a base, and the running hosts
// compact their oplogs. Ownership stays the same, even for a restarted router and a joining host.
func TestOplogCompaction(t *testing.T) {
	netlab.Require(t, "busybox")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs[:2])
	waitPeers(t, hs[:2]...)
	says(t, hs[0], 60*time.Second, []string{"report", "-f", "{{range .IPAM.Electors}}{{.}} {{end}}"}, "host1", "host2")

	call := apiOf(hs[1])
	const subnets = 150
	// Each subnet has a first grant and a reserve. Each of those is an entry in both oplogs, which are compacted beyond
	// 256 entries.
	const grants = 2 * subnets
	for i := range subnets {
		// The subnets are in host1's address space.
		if err := call("POST", fmt.Sprintf("/ip/x%d/10.%d.%d.0/24", i, 32+i/256, i%256), nil); err != nil {
			t.Fatal(err)
		}
	}

	owners := func(h *netlab.Host) string {
		t.Helper()
		has := strings.Fields(do(t, h, "report", "-f", "{{range .IPAM.Owners}}{{.Nickname}}:{{.IPs}} {{end}}"))
		// Each host lists itself first.
		slices.Sort(has)
		return strings.Join(has, " ")
	}
	const second = keeperShare + subnets*(4+32)
	awaitSpace(t, second, hs[1])
	before := owners(hs[0])
	entries := func(h *netlab.Host) error {
		t.Helper()
		n, err := strconv.Atoi(do(t, h, "report", "-f", "{{.Router.Log.Entries}}"))
		if err != nil {
			t.Fatal(err)
		}
		// One entry remains for each subnet in use.
		if n >= 2*grants+subnets {
			return fmt.Errorf("%s holds %d entries", h.Name(), n)
		}
		return nil
	}
	same := func(h *netlab.Host) {
		t.Helper()
		if got := owners(h); got != before {
			t.Errorf("%s reports the owners %s, want %s", h.Name(), got, before)
		}
	}

	for _, h := range hs[:2] {
		eventually(t, 60*time.Second, h.Name()+" compacts its oplog", func() error {
			return hasParts(routerLog(t, h), "compacting the IPAM entries")
		})
		same(h)
	}

	// A router compacts only once in ten minutes, so the grants that came later remain until it restarts.
	for _, h := range hs[:2] {
		killRouter(t, h)
		do(t, h, "launch")
		do(t, h, "prime")
	}
	for _, h := range hs[:2] {
		eventually(t, 60*time.Second, "the oplog is compacted", func() error { return entries(h) })
		same(h)
	}

	// An observer requests no address space yet.
	joins(t, hs[2], do(t, hs[0], "token"), "--ipalloc-init", "observer", hs[0].Addr().String())
	waitPeers(t, hs...)
	for _, h := range hs[1:] {
		eventually(t, 20*time.Second, "the host has the compacted oplog", func() error { return entries(h) })
		same(h)
	}

	// In one of the subnets, new allocations on each host must not collide with the address that host2 holds.
	held, stderr, err := hs[1].Run("busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:6784/ip/x7")
	if err != nil {
		t.Fatalf("look up the address of x7: %v\n%s", err, stderr)
	}
	held, _, _ = strings.Cut(held, "/")
	given := map[string]bool{held: true}
	var all []*workload
	for _, h := range hs {
		w, err := h.Workload("w")
		if err != nil {
			t.Fatal(err)
		}
		x := &workload{Workload: w, host: h, container: "netns:" + w.NetNSPath()}
		x.addr = do(t, h, "attach", "net:10.32.7.0/24", x.container)
		if given[x.addr] || !strings.HasPrefix(x.addr, "10.32.7.") || !strings.HasPrefix(held, "10.32.7.") {
			t.Errorf("%s allocated %s; already in use: %v", h.Name(), x.addr, given)
		}
		given[x.addr] = true
		all = append(all, x)
	}
	for _, to := range all[1:] {
		crosses(t, all[0], to, 20*time.Second)
	}
}
