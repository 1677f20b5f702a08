package attach

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"weft/ipam"
)

// ClientAddrs reserves addresses for WireGuard clients, which have no interface on this host. It implements
// wgclients.Addresses.
type ClientAddrs struct{ Manager *Manager }

// Reserve returns a client's address in a subnet, and allocates one if necessary.
func (c ClientAddrs) Reserve(ctx context.Context, name string, subnet netip.Prefix) (netip.Prefix, error) {
	return c.Manager.reserve(ctx, wgClientPrefix+name, ipam.AddrArg{Kind: ipam.ArgNet, Prefix: subnet})
}

// Release frees all addresses of a client, if it has any.
func (c ClientAddrs) Release(ctx context.Context, name string) error {
	if c.Manager.store.get(reservationPrefix+wgClientPrefix+name) == nil {
		return nil
	}
	_, err := c.Manager.unreserve(ctx, wgClientPrefix+name, netip.Addr{})
	return err
}

// Reserved returns the sorted addresses of each client, by name, without the foreign ones.
func (c ClientAddrs) Reserved(foreign ipam.UnusableAddrs) map[string][]netip.Prefix {
	all := map[string][]netip.Prefix{}
	c.Manager.store.with(func(tx *storeTx) {
		for key, a := range tx.attached {
			if name, ok := strings.CutPrefix(key, reservationPrefix+wgClientPrefix); ok {
				isForeign := func(p netip.Prefix) bool { return foreign.Contains(p.Addr()) }
				all[name] = slices.DeleteFunc(slices.Clone(a.sortedAddrs()), isForeign)
			}
		}
	})
	return all
}
