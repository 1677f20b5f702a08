package attach

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/docker"
)

// dataDirHost is a host whose Docker can start on several data directories. The directory "disk" has these containers:
//
//   - c1 is on the network shop, which was created without --subnet. It has access rules.
//   - c2 is on the network fixed, which has the subnet 10.32.8.0/24.
//   - c3 was attached by `weft attach`.
type dataDirHost struct {
	*realHost
	disk []map[string]any // its networks
}

var (
	shopToken  = netip.MustParseAddr("169.254.64.1")
	shopRules  = Access{From: AccessFlag, Rules: "api:80"}
	otherToken = netip.MustParseAddr("169.254.64.2")
)

// listedNetwork returns a network as Docker lists it. Its ID is NAME@DIRECTORY.
func listedNetwork(id, subnet string, token netip.Addr) map[string]any {
	name, _, _ := strings.Cut(id, "@")
	pools := []map[string]any{{"Subnet": subnet, "Gateway": token}}
	return map[string]any{"Id": id, "Name": name, "IPAM": map[string]any{"Config": pools}}
}

func newDataDirHost(t *testing.T) *dataDirHost {
	h := &dataDirHost{realHost: newRealHost(t), disk: []map[string]any{
		listedNetwork("weft@disk", "10.32.0.0/12", netip.Addr{}),
		listedNetwork("shop@disk", "10.32.0.0/12", shopToken),
		listedNetwork("fixed@disk", "10.32.8.0/24", netip.Addr{}),
	}}
	h.bootDisk()

	h.nets.assign = func(string) (netip.Prefix, error) { return pfx("10.32.7.0/24"), nil }
	if _, err := h.driver.AutoSubnet(t.Context(), shopToken); err != nil {
		t.Fatal(err)
	}
	// From now on, only the stored record can supply the subnet.
	h.nets.assign = nil

	c1 := onNetworks("c1", map[string]string{"shop@disk": "10.32.7.1/24"})
	c1.Access = shopRules
	c3 := &attachment{Key: dockerID("c3"), Name: "c3"}
	c3.addAddr(pfx("10.32.0.3/12"), false)
	h.stored(c1, onNetworks("c2", map[string]string{"fixed@disk": "10.32.8.2/24"}), c3)
	h.Restore()
	return h
}

// boot starts Docker on a directory without containers, in which the network weft has been created again.
func (h *dataDirHost) boot(dir string, networks ...map[string]any) {
	h.engine.noneID, h.engine.pids = dir, map[string]int{}
	h.engine.more = append(networks, listedNetwork("weft@"+dir, "10.32.0.0/12", netip.Addr{}))
	h.settle()
}

func (h *dataDirHost) bootDisk() {
	h.engine.noneID, h.engine.more = "disk", h.disk
	h.engine.pids = map[string]int{dockerID("c1"): 0, dockerID("c2"): 0, dockerID("c3"): 0}
	h.engine.nets = map[string]string{dockerID("c1"): "shop@disk", dockerID("c2"): "fixed@disk"}
	h.settle()
}

// settle does what the router does after connecting to Docker. The inspections come first, which is the harder order.
func (h *dataDirHost) settle() {
	h.t.Helper()
	h.store.with(func(tx *storeTx) { tx.dockerUp = true })
	for _, key := range h.trackedContainers() {
		h.watcher.inspectNow(h.t.Context(), key)
	}
	if err := h.driver.syncNetworks(h.t.Context()); err != nil {
		h.t.Fatal(err)
	}
	if err := h.driver.releaseLeftovers(h.t.Context()); err != nil {
		h.t.Fatal(err)
	}
}

// wait lets time pass, and then does only what the router does at intervals.
func (h *dataDirHost) wait(d time.Duration) {
	h.t.Helper()
	dir := *h.driver.dataDir.Load()
	dir.Absent = maps.Clone(dir.Absent)
	for id, since := range dir.Absent {
		dir.Absent[id] = since.Add(-d)
	}
	h.driver.dataDir.Store(&dir)

	if err := h.driver.expireAbsent(h.t.Context()); err != nil {
		h.t.Fatal(err)
	}
	var due []string
	h.store.with(func(tx *storeTx) { due = slices.Collect(maps.Keys(tx.needsInspect)) })
	for _, key := range due {
		h.watcher.inspectNow(h.t.Context(), key)
	}
}

func (h *dataDirHost) restartRouter() { h.restart(func() {}) }

func TestDataDirectories(t *testing.T) {
	const (
		day          = 24 * time.Hour
		allNetworks  = "fixed shop weft"
		allAddresses = "c1[10.32.7.1/24] c2[10.32.8.2/24] c3[10.32.0.3/12]"
	)
	for _, tt := range []struct {
		name      string
		steps     func(*dataDirHost)
		networks  string // those of the disk that the host still knows
		addresses string
		noRules   bool // those of c1 are forgotten
	}{
		{"an empty directory", func(h *dataDirHost) { h.boot("empty") }, allNetworks, allAddresses, false},
		{"Docker starts before the router", func(h *dataDirHost) {
			h.restart(func() { h.engine.noneID, h.engine.pids, h.engine.more = "empty", map[string]int{}, nil })
			h.boot("empty")
		}, allNetworks, allAddresses, false},
		{"the router restarts", func(h *dataDirHost) {
			h.boot("empty")
			h.restartRouter()
			h.boot("empty")
		}, allNetworks, allAddresses, false},
		{"six days pass", func(h *dataDirHost) {
			h.boot("empty")
			h.wait(6 * day)
		}, allNetworks, allAddresses, false},
		{"a week passes", func(h *dataDirHost) {
			h.boot("empty")
			h.wait(7 * day)
		}, "", "", false},
		{"the clock is set back by a year", func(h *dataDirHost) {
			h.boot("empty")
			h.wait(-365 * day)
		}, "", "", false},
		{"each boot has a new directory", func(h *dataDirHost) {
			h.boot("first")
			h.wait(4 * day)
			h.boot("second")
			h.wait(4 * day)
		}, "", "", false},
		{"the disk is back within a week", func(h *dataDirHost) {
			h.boot("empty")
			h.bootDisk()
			h.wait(8 * day)
		}, allNetworks, allAddresses, false},
		{"the disk is back, and everything is removed", func(h *dataDirHost) {
			h.boot("empty")
			h.bootDisk()
			h.boot("disk")
		}, "weft", "", true},
		{"everything is removed while the router is down", func(h *dataDirHost) {
			h.restartRouter()
			h.boot("disk")
		}, "weft", "", true},
		{"the directory gets another ID, and keeps its content", func(h *dataDirHost) {
			h.engine.noneID = "renamed"
			h.settle()
			h.boot("renamed")
		}, "", "", true},
		{"an earlier release has stored no ID", func(h *dataDirHost) {
			if err := h.file.Apply(bucketRouter, nil, []string{keyDataDir}); err != nil {
				h.t.Fatal(err)
			}
			h.restartRouter()
			h.boot("empty")
		}, "", "", true},
		{"Docker reveals no ID", func(h *dataDirHost) { h.boot("") }, "", "", true},
		{"the change cannot be stored at first", func(h *dataDirHost) {
			mend := h.broken()
			h.engine.noneID, h.engine.pids, h.engine.more = "empty", map[string]int{}, nil
			h.watcher.inspectNow(h.t.Context(), dockerID("c1"))
			mend()
			h.restartRouter()
			h.boot("empty")
		}, allNetworks, allAddresses, false},
		{"the networks are created again", func(h *dataDirHost) {
			h.boot("empty",
				listedNetwork("shop@empty", "10.32.0.0/12", otherToken),
				listedNetwork("fixed@empty", "10.32.8.0/24", netip.Addr{}))
		}, allNetworks, "c3[10.32.0.3/12]", false},
		{"a name gets another subnet", func(h *dataDirHost) {
			h.boot("empty", listedNetwork("fixed@empty", "10.32.9.0/24", netip.Addr{}))
		}, "shop weft", "c1[10.32.7.1/24] c3[10.32.0.3/12]", false},
		{"a subnet gets another name", func(h *dataDirHost) {
			h.boot("empty", listedNetwork("blog@empty", "10.32.6.0/23", netip.Addr{}))
		}, "fixed weft", "c2[10.32.8.2/24] c3[10.32.0.3/12]", false},
		{"unrelated networks are created", func(h *dataDirHost) {
			h.boot("empty",
				listedNetwork("blog@empty", "10.32.0.0/12", otherToken),
				listedNetwork("wiki@empty", "10.32.9.0/24", netip.Addr{}))
		}, allNetworks, allAddresses, false},
		{"the user frees an address", func(h *dataDirHost) {
			h.boot("empty")
			if _, err := h.Detach(h.t.Context(), "c2", []string{"10.32.8.2/24"}); err != nil {
				h.t.Fatal(err)
			}
		}, allNetworks, "c1[10.32.7.1/24] c3[10.32.0.3/12]", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newDataDirHost(t)
			tt.steps(h)

			// This is what the next boot has before Docker serves its API.
			h.engine.away = true
			h.restartRouter()
			h.says(tt.addresses)

			var known []string
			for id, record := range h.store.allNetworks() {
				if strings.HasSuffix(id, "@disk") && record.isLive() {
					known = append(known, record.Name)
				}
			}
			slices.Sort(known)
			if got := strings.Join(known, " "); got != tt.networks {
				t.Errorf("the disk's networks are %q, want %q", got, tt.networks)
			}

			subnet, err := h.driver.AutoSubnet(t.Context(), shopToken)
			if canStart := subnet == pfx("10.32.7.0/24"); canStart != strings.Contains(tt.networks, "shop") {
				t.Errorf("the subnet of shop is %v, with the error %v", subnet, err)
			}
			if rules := h.store.ruleEntries()[dockerID("c1")].Access; (withoutSlot(rules) == shopRules) == tt.noRules {
				t.Errorf("the rules of c1 are %+v", rules)
			}
		})
	}
}

// A bridge network may take the name of an absent network.
func TestAbsentNetworkIsNotOnMesh(t *testing.T) {
	h := newDataDirHost(t)
	h.boot("empty")
	if h.OnMesh(docker.Endpoint{Network: "shop", NetworkID: "bridge-shop"}) {
		t.Error("a container on the bridge network shop counts as on the mesh")
	}

	h.bootDisk()
	if !h.OnMesh(docker.Endpoint{Network: "shop"}) {
		t.Error("once the disk is back, a new container on shop does not count as on the mesh")
	}
}
