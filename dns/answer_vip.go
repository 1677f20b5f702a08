package dns

import (
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// This file answers load-balanced names with virtual IPs. The caller assigns these and translates them.

// BalanceMark is the text of the TXT record by which a container asks for a virtual IP for that record's name, in the
// subnets of its addresses at the name. Older releases treat it as any other TXT record.
const BalanceMark = "weft.balance"

// AffinityMark is the text of a further TXT record, by which the container asks that each client stay on one replica.
const AffinityMark = "weft.balance.affinity=client"

const (
	balanceMarkData = "\x0c" + BalanceMark // RDATA
	// tasksLabel precedes a balanced name to get its replicas, as in Docker Swarm.
	tasksLabel = "\x05tasks"
)

func (e *entry) isBalanceMark() bool {
	return e.rtype == miekg.TypeTXT && e.owner != "" && e.data == balanceMarkData
}

func (n *node) isBalanced() bool {
	return n != nil && slices.ContainsFunc(n.entriesOf(miekg.TypeTXT), func(e entry) bool { return e.isBalanceMark() })
}

// BalancedSince returns the balanced names, in t or in old, whose records differ between the two. old may be nil.
// Changes of hosts do not count: see [Table.SameHosts].
func (t *Table) BalancedSince(old *Table) (names []string) {
	from := newTrie()
	if old != nil {
		from = old.names
	}
	from.forEachDifferent(t.names, func(name string, was, is *node) {
		if was.isBalanced() || is.isBalanced() {
			names = append(names, fromWire(name))
		}
	})
	return names
}

// subnetOf returns the subnet of an A record, if that is known and belongs to a container that can share it with
// others.
func (t *Table) subnetOf(e *entry) (netip.Prefix, bool) {
	if e.owner == "" {
		return netip.Prefix{}, false
	}
	if e.prefixLen == 0 && !t.defaultSubnet.Contains(e.addr()) {
		return netip.Prefix{}, false
	}
	p := netip.PrefixFrom(e.addr(), t.subnetBits(e)).Masked()
	return p, p.IsValid() && !p.IsSingleIP()
}

// VirtualIPs holds the addresses of services. The zero value is empty.
type VirtualIPs struct {
	// Remote reports whether a client needs the replicas' own addresses, because its packets bypass the translation or
	// it may forward the answer to another host. It may be nil, and is called from many goroutines.
	Remote func(client netip.Addr) bool

	byName map[string][]virtualIP // by name in wire form
}

type virtualIP struct {
	subnet netip.Prefix
	data   string // RDATA
}

// Add gives a fully qualified name an address in a subnet.
func (v *VirtualIPs) Add(name string, subnet netip.Prefix, addr netip.Addr) {
	if v.byName == nil {
		v.byName = map[string][]virtualIP{}
	}
	wire := toWire(name)
	v.byName[wire] = append(v.byName[wire], virtualIP{subnet, string(addr.AsSlice())})
}

// WithVirtualIPs returns a table that answers clients in a service's subnet with its address instead of its replicas.
// v must not be modified afterwards.
func (t *Table) WithVirtualIPs(v VirtualIPs) *Table {
	with := *t
	with.virtualIPs = v
	return &with
}

// virtualIPsFor returns the virtual IPs of a node, if the query may be answered with them.
func (t *Table) virtualIPsFor(q *query, n *node) []virtualIP {
	if t.virtualIPs.byName == nil || q.qtype != miekg.TypeA || q.viaTasks || len(q.subnets) == 0 {
		return nil
	}
	vips := t.virtualIPs.byName[n.name]
	if vips != nil && t.virtualIPs.Remote != nil && t.virtualIPs.Remote(q.subnets[0].Addr()) {
		return nil
	}
	return vips
}

// appendBalanced appends the picked A records, replacing those of each service in one of the client's subnets by its
// virtual IP. owner is a compression pointer to their name.
func (w *replyWriter) appendBalanced(
	t *Table, q *query, owner uint16, entries []entry, picks []pickedEntry, vips []virtualIP,
) {
	written := make([]string, 0, 4)
	for _, p := range picks {
		data := entries[p.index].data
		subnet, _ := t.subnetOf(&entries[p.index])
		i := slices.IndexFunc(vips, func(v virtualIP) bool { return v.subnet == subnet })
		// A shared network's virtual IP would also lead to the containers of other projects.
		isMixed := q.contested && !slices.Contains(q.ownSubnets, subnet)
		isThatSubnet := func(s netip.Prefix) bool { return s.Masked() == subnet }
		if i >= 0 && !isMixed && slices.ContainsFunc(q.subnets, isThatSubnet) {
			// All replicas of a service give the same virtual IP, which is written once.
			data = vips[i].data
			if slices.Contains(written, data) {
				continue
			}
			written = append(written, data)
		}

		if w.appendRecord(owner, miekg.TypeA, data) == 0 {
			return
		}
	}
}

// cutTasks returns NAME if a name in wire form is tasks.NAME.
func cutTasks(name []byte) (rest []byte, ok bool) {
	if len(name) <= len(tasksLabel)+1 || string(name[:len(tasksLabel)]) != tasksLabel {
		return nil, false
	}
	return name[len(tasksLabel):], true
}

// findQueryName looks up the name of a query for its client. n is the name's node in the trie, or nil. If the name has
// no records, two kinds of names are computed: the reverse names of containers' IPv6 addresses, and tasks.NAME, which
// stands for the replicas of a load-balanced NAME. q.viaTasks reports the latter.
func (t *Table) findQueryName(q *query, n *node) lookupResult {
	q.viaTasks, q.viaNetwork, q.contested = false, false, false
	result := t.findForClient(q, n)
	if result.node != nil {
		return result
	}

	// A reverse name in the mesh's IPv6 prefix has the PTR records of the IPv4 address that is embedded in it.
	// zoneOffset is where the name's zone begins, so the labels before it spell that address.
	if t.ipv6 != nil && result.zoneOffset > 0 && string(q.lowerName[result.zoneOffset:]) == t.ipv6.zone {
		result.node = t.findDerived(q, q.lowerName[:result.zoneOffset])
		return result
	}

	rest, ok := cutTasks(q.lowerName)
	if !ok {
		return result
	}

	// Look up NAME in place of tasks.NAME. findForClient reads the name from q, so put NAME there for the moment.
	fullName := q.lowerName
	q.lowerName, q.viaTasks = rest, true
	service := t.findForClient(q, t.names.get(rest))
	q.lowerName = fullName

	// For a NAME that is not load-balanced, tasks.NAME does not exist. Otherwise it gets NAME's node, and q.viaTasks
	// stays set, so that the answer has the replicas' addresses instead of the virtual IP.
	q.viaTasks = service.node.isBalanced()
	if !q.viaTasks {
		return result
	}
	return service.asTasks()
}

// findOrTasks is find with the fallback of findQueryName. It reports whether that was used.
func (t *Table) findOrTasks(name []byte) (f lookupResult, tasks bool) {
	f = t.find(name)
	if rest, ok := cutTasks(name); ok && f.node == nil {
		if service := t.find(rest); service.node.isBalanced() {
			return service.asTasks(), true
		}
	}
	return f, false
}

// asTasks converts the result for NAME to one for tasks.NAME.
func (r lookupResult) asTasks() lookupResult {
	if r.zoneOffset != unknownZone && !r.isShort {
		r.zoneOffset += len(tasksLabel)
	}
	return r
}
