package plugin

import (
	"maps"
	"net/netip"
	"sync"
	"time"
)

// creating tracks the pools of networks between RequestPool and CreateNetwork. In that interval
// Docker requests the network's auxiliary addresses, with the same call as for a container's.
// CreateNetwork does not repeat the pool's range.
type creating struct {
	mu    sync.Mutex                 // guards pools
	pools map[netip.Prefix]requested // by subnet
}

type requested struct {
	Pool
	at time.Time
}

func (c *creating) begin(pool Pool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pools == nil {
		c.pools = map[netip.Prefix]requested{}
	}
	maps.DeleteFunc(c.pools, func(_ netip.Prefix, r requested) bool { return time.Since(r.at) > callLimit })
	c.pools[pool.Subnet] = requested{pool, time.Now()}
}

// end returns the pool that was requested for a subnet, or the zero Pool.
func (c *creating) end(subnet netip.Prefix) Pool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.pools[subnet]
	delete(c.pools, subnet)
	return r.Pool
}

// has reports whether a network with that subnet is being created. An entry expires in case Docker
// crashes in between.
func (c *creating) has(subnet netip.Prefix) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, ok := c.pools[subnet]
	return ok && time.Since(r.at) <= callLimit
}
