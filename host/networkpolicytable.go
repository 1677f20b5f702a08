package host

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/internal/dualstack"
)

const (
	policySuffix = "policy"
	setIsolated  = "isolated" // the pods with an egress filter
	// deniedByPolicy is the reason under which Dropped counts the packets that a Policy denies.
	deniedByPolicy = "denied by NetworkPolicy"
	// podsPerChain splits the list of pods, so that a connection is compared with at most about 32 of 250 addresses.
	podsPerChain = 16
)

// policyTables returns the tables that enforce p. They are empty while no pod is isolated.
func policyTables(p *Policy, ipv6 dualstack.Range) []table {
	inet := table{family: nftables.TableFamilyINet, suffix: policySuffix}
	bridge := table{family: nftables.TableFamilyBridge, suffix: policySuffix}
	if p == nil || len(p.Pods) == 0 {
		return []table{inet, bridge}
	}
	inet.sets, inet.chains = p.sets(ipv6.IsValid()), p.chains()
	inet = inet.dualStack(ipv6)
	var senders []netip.Addr
	for _, pod := range p.Pods {
		if pod.Egress != "" {
			senders = append(senders, pod.Addr)
		}
	}
	if len(senders) > 0 {
		// The router captures multicast for other hosts after this hook. It needs IGMP to deliver any to the pod.
		isolated := match{[]string{"frame ip"}, []expr.Any{network(saddr, 4, reg1), lookup(setIsolated)}}
		notIGMP := match{[]string{"frame ip"}, []expr.Any{network(9, 1, reg1), notEqual(unix.IPPROTO_IGMP)}}
		bridge.sets = []set{addrSet(setIsolated, senders)}
		bridge.chains = []chain{{name: "prerouting", hook: nftables.ChainHookPrerouting, priority: -299, rules: []rule{
			newRule("", unicastFrame(), accept),
			newRule(deniedByPolicy, iifPrefix(vethPrefix), isolated, notIGMP, drop),
		}}}
	}
	return []table{inet, bridge}
}

func groupSet(name string) string { return "peers-" + name }

// sets returns the sets of the inet table. An ipBlock applies only to its own family, so its twin is not derived.
func (p *Policy) sets(ipv6 bool) []set {
	self := newSet(setSelf, false, nftables.TypeIPAddr, nftables.TypeIPAddr)
	for _, pod := range p.Pods {
		self.put(nftables.SetElement{Key: slices.Concat(pod.Addr.AsSlice(), pod.Addr.AsSlice())})
	}
	sets := append(deniedSets(), self)
	for _, name := range slices.Sorted(maps.Keys(p.Groups)) {
		g := p.Groups[name]
		if len(g.Ranges) == 0 {
			sets = append(sets, addrSet(groupSet(name), g.Addrs))
			continue
		}
		sets = append(sets, g.rangeSet(groupSet(name), nftables.TypeIPAddr))
		if ipv6 {
			sets = append(sets, g.rangeSet(groupSet(name)+twinSuffix, nftables.TypeIP6Addr))
		}
	}
	return sets
}

// rangeSet returns the group's ranges of one address family.
func (g PolicyGroup) rangeSet(name string, family nftables.SetDatatype) set {
	s := newSet(name, true, family)
	for _, r := range g.Ranges {
		end := r[1].Next()
		if !end.IsValid() { // the last address of a family is never forwarded
			end = r[1]
		}
		if end != r[0] && end.BitLen() == 8*int(family.Bytes) {
			s.put(nftables.SetElement{Key: r[0].AsSlice()}, nftables.SetElement{Key: end.AsSlice(), IntervalEnd: true})
		}
	}
	return s
}

// chains returns the chains of the inet table. Their hook comes after DNAT and before SNAT, so a connection through
// a Service is judged by its real ends. Unlike the forward hook, it also sees the packets that IPVS relays.
func (p *Policy) chains() []chain {
	chains := []chain{
		{
			name:     "postrouting",
			hook:     nftables.ChainHookPostrouting,
			priority: *nftables.ChainPriorityNATSource - 5,
			rules: []rule{
				newRule("", established(), accept),
				newRule("", jump("egress")),
				newRule("", jump("ingress")),
			},
		},
		{name: "unmatched", rules: slices.Concat([]rule{
			newRule("the node, and its health probes", fromThisHost(), accept),
			newRule("a pod to itself, through a Service", pairIn(saddr, daddr, setSelf), accept),
		}, recordDenied(), []rule{
			newRule(deniedByPolicy, drop),
		})},
	}
	chains = append(chains, p.dispatch("egress", saddr, func(pod PolicyPod) string { return pod.Egress })...)
	chains = append(chains, p.dispatch("ingress", daddr, func(pod PolicyPod) string { return pod.Ingress })...)
	for _, name := range slices.Sorted(maps.Keys(p.Filters)) {
		chains = append(chains, chain{name: filterChain(name), rules: p.Filters[name].rules()})
	}
	return chains
}

func filterChain(name string) string { return "filter-" + name }

// dispatch returns the chains that lead from a pod's address to its filter. The first has the given name.
func (p *Policy) dispatch(name string, offset uint32, filterOf func(PolicyPod) string) []chain {
	chains := []chain{{name: name}}
	pods := slices.DeleteFunc(slices.Clone(p.Pods), func(pod PolicyPod) bool { return filterOf(pod) == "" })
	for some := range slices.Chunk(pods, podsPerChain) {
		c := chain{name: fmt.Sprint(name, "-", len(chains))}
		for _, pod := range some {
			c.rules = append(c.rules, newRule("", addrIs(offset, pod.Addr), goTo(filterChain(filterOf(pod)))))
		}
		last := some[len(some)-1].Addr.AsSlice()
		upToLast := match{[]string{"ip"}, []expr.Any{network(offset, 4, reg1), compare(expr.CmpOpLte, last)}}
		chains[0].rules = append(chains[0].rules, newRule("", upToLast, goTo(c.name)))
		chains = append(chains, c)
	}
	return chains
}

// rules returns rules that return to the base chain for an allowed connection, which the other end's filter may
// still deny.
func (f PolicyFilter) rules() (rs []rule) {
	peer := uint32(saddr)
	if f.Egress {
		peer = daddr
	}
	for _, r := range f.Rules {
		var parts []match
		if r.Proto != 0 {
			parts = append(parts, metaIs(expr.MetaKeyL4PROTO, r.Proto), dportWithin(r.FirstPort, r.LastPort))
		}
		if r.Peers != "" {
			parts = append(parts, addrIn(peer, groupSet(r.Peers)))
		}
		rs = append(rs, newRule("", append(parts, back)...))
	}
	return append(rs, newRule("", goTo("unmatched")))
}

func compare(op expr.CmpOp, data []byte) expr.Any {
	return &expr.Cmp{Op: op, Register: reg1, Data: data}
}

// dportWithin matches the destination port of TCP, UDP or SCTP.
func dportWithin(first, last uint16) match {
	if first == last {
		return transportIs(2, portBytes(int(first)))
	}
	return match{nil, []expr.Any{
		payload(expr.PayloadBaseTransportHeader, 2, 2, reg1),
		compare(expr.CmpOpGte, portBytes(int(first))),
		compare(expr.CmpOpLte, portBytes(int(last))),
	}}
}

// fromThisHost matches packets whose source is an address of the host.
func fromThisHost() match {
	return match{nil, []expr.Any{
		&expr.Fib{Register: reg1, FlagSADDR: true, ResultADDRTYPE: true},
		equal(binary.NativeEndian.AppendUint32(nil, unix.RTN_LOCAL)...),
	}}
}

// changePolicy writes the difference between two policies, and returns the number of transactions.
func (h *Host) changePolicy(was, is *Policy, ipv6 dualstack.Range) (written uint32, err error) {
	if was == is {
		return 0, nil
	}
	before := policyTables(was, ipv6)
	for i, t := range policyTables(is, ipv6) {
		changed, err := h.tables.change(t, before[i].kernel())
		if err != nil {
			return 0, err
		}
		written += uint32(boolInt(changed))
	}
	h.policy = is
	return written, nil
}

// Enforces reports whether p is the Policy that Set has last written to the firewall.
func (h *Host) Enforces(p *Policy) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.policy == p
}
