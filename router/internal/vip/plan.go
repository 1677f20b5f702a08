package vip

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"weft/dns"
	"weft/host"
)

// inputs is everything that decides the virtual IPs.
type inputs struct {
	live   map[string][]service // servicesOf each balanced name in the DNS table
	went   []key                // services that have just lost their last replica
	leases []lease              // as stored, sorted by address
	inUse  []netip.Prefix       // the subnets in use on any host
	limit  int                  // of leases
	now    time.Time
	// readOnly is the reason why the leases cannot be changed, or nil.
	readOnly error
}

// plan is the desired state of the virtual IPs. It is immutable.
type plan struct {
	leases []lease // sorted by address
	// put and del are the changes of the stored leases. They must be on disk before the rest of the plan is used.
	put []lease
	del []netip.Addr

	kernel   []host.Service // one for each lease, so that an address without replicas refuses connections
	answers  dns.VirtualIPs
	services map[netip.Addr]service // those with replicas, by virtual IP
	failed   map[key]error          // services with replicas, but without an address
}

// makePlan gives each service an address, and derives the kernel's services and the DNS answers. It is pure.
func makePlan(in inputs) plan {
	live := map[key]service{}
	for services := range maps.Values(in.live) {
		for _, s := range services {
			live[s.key] = s
		}
	}
	p := assign(in, live)
	p.services = make(map[netip.Addr]service, len(live))
	for _, l := range p.leases {
		s, ok := live[l.key]
		p.kernel = append(p.kernel, host.Service{
			Addr:     l.Addr,
			Backends: s.backends,
			Others:   s.others,
			Affinity: s.affinity,
			Standby:  s.standby,
		})
		if ok {
			p.services[l.Addr] = s
			p.answers.Add(l.Name, l.Subnet, l.Addr)
		}
	}
	return p
}

// assign returns a plan with only the leases, their changes and the failures.
func assign(in inputs, live map[key]service) plan {
	p := plan{leases: in.leases, failed: map[key]error{}}
	homeless := maps.Clone(live)
	for _, l := range in.leases {
		delete(homeless, l.key)
	}
	if in.readOnly != nil {
		for k := range homeless {
			p.failed[k] = in.readOnly
		}
		return p
	}
	if len(homeless)+len(in.went) == 0 {
		return p
	}
	s := newSearch(in, live)
	for _, k := range slices.SortedFunc(maps.Keys(homeless), key.compare) {
		if addr, err := s.find(k); err != nil {
			p.failed[k] = err
		} else {
			s.at[addr] = lease{key: k, Addr: addr, Used: in.now}
		}
	}
	p.leases = slices.SortedFunc(maps.Values(s.at), lease.compare)
	for _, l := range p.leases {
		if i, ok := slices.BinarySearchFunc(in.leases, l, lease.compare); !ok || in.leases[i] != l {
			p.put = append(p.put, l)
		}
	}
	for _, l := range in.leases {
		if _, ok := s.at[l.Addr]; !ok {
			p.del = append(p.del, l.Addr)
		}
	}
	return p
}
