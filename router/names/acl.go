package names

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"weft/internal/prefixes"
	"weft/internal/wait"
)

// acl decides who may query the DNS server: clients with a mesh address, and this host's containers. Refusing
// all others keeps the server from being an open resolver or a traffic reflector.
type acl struct {
	meshPrefixes  atomic.Pointer[[]netip.Prefix]
	localNetworks atomic.Pointer[[]netip.Prefix]
	subnetsByAddr atomic.Pointer[map[netip.Addr][]netip.Prefix] // a local container's subnets, by each of its addresses
	listNetworks  func() ([]netip.Prefix, error)                // lists this host's container networks
	refreshWanted chan struct{}                                 // capacity 1; requests another listNetworks
	log           *slog.Logger
}

func newACL(find func() ([]netip.Prefix, error), log *slog.Logger) *acl {
	return &acl{listNetworks: find, refreshWanted: make(chan struct{}, 1), log: log}
}

// allow is called for every query, from many goroutines.
func (a *acl) allow(src netip.Addr) bool {
	return anyContains(a.meshPrefixes.Load(), src) || anyContains(a.localNetworks.Load(), src)
}

func (a *acl) setMesh(ps []netip.Prefix) {
	ps = slices.Clone(ps)
	a.meshPrefixes.Store(&ps)
}

// setContainers records the addresses and subnets of each local container.
func (a *acl) setContainers(containers [][]netip.Prefix) {
	m := make(map[netip.Addr][]netip.Prefix, len(containers))
	for _, addrs := range containers {
		for _, p := range addrs {
			m[p.Addr()] = addrs
		}
	}
	a.subnetsByAddr.Store(&m)
}

// subnetsOf returns the mesh subnets of the local container with that address. It is called for every query,
// from many goroutines.
func (a *acl) subnetsOf(src netip.Addr) []netip.Prefix {
	if m := a.subnetsByAddr.Load(); m != nil {
		return (*m)[src]
	}
	return nil
}

// refresh reloads this host's container networks.
func (a *acl) refresh() error {
	found, err := a.listNetworks()
	if err == nil {
		a.localNetworks.Store(&found)
	}
	return err
}

// scheduleRefresh schedules a refresh. It never blocks.
func (a *acl) scheduleRefresh() { wait.Signal(a.refreshWanted) }

// refreshLoop refreshes after each scheduleRefresh until ctx is cancelled. It runs separately from reconciliation,
// which may finish only after a new network's first container has sent a query.
func (a *acl) refreshLoop(ctx context.Context) error {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-a.refreshWanted:
		case <-retry:
		}

		retry = nil
		if err := a.refresh(); err != nil {
			a.log.Warn("cannot list this host's networks; retrying", "err", err)
			retry = time.After(time.Second)
		}
	}
}

func anyContains(ps *[]netip.Prefix, a netip.Addr) bool {
	return ps != nil && prefixes.AnyContains(*ps, a)
}
