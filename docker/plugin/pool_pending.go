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
func (p *pendingPools) add(pool Pool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bySubnet == nil {
		p.bySubnet = map[netip.Prefix]requestedPool{}
	}
	maps.DeleteFunc(p.bySubnet, func(_ netip.Prefix, r requestedPool) bool {
		return time.Since(r.requestedAt) > callTimeout
	})
	p.bySubnet[pool.Subnet] = requestedPool{pool, time.Now()}
}

// take returns the pool that was requested for a subnet, or the zero Pool.
func (p *pendingPools) take(subnet netip.Prefix) Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.bySubnet[subnet]
	delete(p.bySubnet, subnet)
	return r.Pool
}

// has reports whether a network with that subnet is being created. An entry expires in case Docker
// crashes in between.
func (p *pendingPools) has(subnet netip.Prefix) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	r, ok := p.bySubnet[subnet]
	return ok && time.Since(r.requestedAt) <= callTimeout
}
