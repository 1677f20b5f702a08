package plugin

import (
	"maps"
	"net/netip"
	"sync"
	"time"
)

// pendingPools tracks the pools of networks between RequestPool and CreateNetwork. In that interval
// Docker requests the network's auxiliary addresses, with the same call as for a container's.
// CreateNetwork does not repeat the pool's range.
type pendingPools struct {
	mu       sync.Mutex                     // guards bySubnet
	bySubnet map[netip.Prefix]requestedPool // by subnet
}

type requestedPool struct {
	Pool
	requestedAt time.Time
}

// add records a pool that Docker has requested, and drops the expired ones.
func (c *pendingPools) add(pool Pool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.bySubnet == nil {
		c.bySubnet = map[netip.Prefix]requestedPool{}
	}
	maps.DeleteFunc(c.bySubnet, func(_ netip.Prefix, r requestedPool) bool {
		return time.Since(r.requestedAt) > callTimeout
	})
	c.bySubnet[pool.Subnet] = requestedPool{pool, time.Now()}
}

// take returns the pool that was requested for a subnet, or the zero Pool.
func (c *pendingPools) take(subnet netip.Prefix) Pool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.bySubnet[subnet]
	delete(c.bySubnet, subnet)
	return r.Pool
}

// has reports whether a network with that subnet is being created. An entry expires in case Docker
// crashes in between.
func (c *pendingPools) has(subnet netip.Prefix) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, ok := c.bySubnet[subnet]
	return ok && time.Since(r.requestedAt) <= callTimeout
}
