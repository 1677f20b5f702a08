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
	liveServices map[string][]service // servicesOf each balanced name in the DNS table
	emptied      []key                // services that have just lost their last replica
	leases       []lease              // as stored, sorted by address
	inUse        []netip.Prefix       // the subnets in use on any host
	leaseLimit   int                  // how many leases the host may have
	now          time.Time
	// storeErr is the reason why the leases cannot be changed, or nil.
	storeErr error
}

// plan is the desired state of the virtual IPs. It is immutable.
type plan struct {
	leases []lease // sorted by address
	// put and del are the changes of the stored leases. They must be on disk before the rest of the plan is used.
	put []lease
	del []netip.Addr

	kernelServices []host.Service // one for each lease, so that an address without replicas refuses connections
	answers        dns.VirtualIPs
	services       map[netip.Addr]service // those with replicas, by virtual IP
	unassigned     map[key]error          // services with replicas, but without an address
}

// makePlan gives each service an address, and derives the kernel's services and the DNS answers. It is pure.
func makePlan(in inputs) plan {
	live := map[key]service{}
	for _, services := range in.liveServices {
		for _, s := range services {
			live[s.key] = s
		}
	}

	next := assignLeases(in, live)
	next.services = make(map[netip.Addr]service, len(live))
	for _, l := range next.leases {
		// A lease without replicas is programmed too, with no backends, so that connections to it are refused instead
		// of hanging. DNS does not answer with it.
		s, ok := live[l.key]
		next.kernelServices = append(next.kernelServices, host.Service{
			Addr:     l.Addr,
			Backends: s.backends,
			Others:   s.others,
			Affinity: s.affinity,
			Standby:  s.standby,
		})
		if ok {
			next.services[l.Addr] = s
			next.answers.Add(l.Name, l.Subnet, l.Addr)
		}
	}
	return next
}

// assignLeases gives a lease to each service in live that lacks one. It returns a plan with only the leases, the
// changes to store, and the services that remain without an address.
func assignLeases(in inputs, live map[key]service) plan {
	next := plan{leases: in.leases, unassigned: map[key]error{}}
	unassigned := maps.Clone(live)
	for _, l := range in.leases {
		delete(unassigned, l.key)
	}

	// A new address must be stored before it is used, so none can be assigned now.
	if in.storeErr != nil {
		for k := range unassigned {
			next.unassigned[k] = in.storeErr
		}
		return next
	}

	// A service that has lost its last replica keeps its lease, but the lease's time must be updated.
	if len(unassigned)+len(in.emptied) == 0 {
		return next
	}

	alloc := newAllocator(in, live)
	for _, k := range slices.SortedFunc(maps.Keys(unassigned), key.compare) {
		if addr, err := alloc.allocate(k); err != nil {
			next.unassigned[k] = err
		} else {
			alloc.leaseAt[addr] = lease{key: k, Addr: addr, Used: in.now}
		}
	}

	// Compare with the stored leases. The allocator has added some, and may have evicted or updated others.
	next.leases = slices.SortedFunc(maps.Values(alloc.leaseAt), lease.compare)
	for _, l := range next.leases {
		if i, ok := slices.BinarySearchFunc(in.leases, l, lease.compare); !ok || in.leases[i] != l {
			next.put = append(next.put, l)
		}
	}
	for _, l := range in.leases {
		if _, ok := alloc.leaseAt[l.Addr]; !ok {
			next.del = append(next.del, l.Addr)
		}
	}
	return next
}
