package holders

import (
	"maps"
	"net/netip"
	"slices"

	"weft/host"
	"weft/peer"
	"weft/router/payload"
)

// resolution is the last call of Resolve.
type resolution struct {
	input, output *host.Policy
	version       int
}

// Resolve returns policy with the addresses that its groups' pods have now. policy may be nil. The result is the same
// pointer for as long as policy is, and none of those addresses changes.
//
// weft-kube compiles the addresses in the Pods' status, which is late for a new pod, and stale while the API server is
// unreachable. One of those remains only where the mesh does not know better.
func (r *Registry) Resolve(policy *host.Policy) *host.Policy {
	last := r.lastResolution
	if policy == nil || len(policy.Groups) == 0 {
		return policy
	}
	if last.input == policy && last.version == r.version {
		return last.output
	}

	pods := r.recordsByPod()
	out := *policy
	out.Groups = maps.Clone(policy.Groups)
	same := last.input == policy
	for name, g := range policy.Groups {
		if len(g.Pods) > 0 {
			g.Addrs = r.groupAddrs(g, pods)
			out.Groups[name] = g
			same = same && slices.Equal(g.Addrs, last.output.Groups[name].Addrs)
		}
	}

	r.lastResolution = (resolution{policy, &out, r.version})
	if same {
		r.lastResolution.output = last.output
	}
	return r.lastResolution.output
}

// recordsByPod returns the records of each pod, by UID.
func (r *Registry) recordsByPod() map[string][]record {
	pods := map[string][]record{}
	for _, h := range r.holderOf {
		if h.Pod != "" && h.Pod != payload.UnknownPod && r.isListed(h) {
			pods[h.Pod] = append(pods[h.Pod], h)
		}
	}
	return pods
}

// isListed reports whether a record is still in its author's oplog.
func (r *Registry) isListed(h record) bool {
	now, _ := r.hostLogs[h.host].lookUpHolder(h.Addr)
	return h.host == r.opts.Self || now == h.Holder
}

// groupAddrs returns the sorted addresses of a group's pods.
func (r *Registry) groupAddrs(g host.PolicyGroup, pods map[string][]record) (addrs []netip.Addr) {
	for _, a := range g.Addrs {
		if r.trustsStatus(a) {
			addrs = append(addrs, a)
		}
	}

	for _, uid := range g.Pods {
		records := pods[uid]
		// Any member can read a UID in the oplog. If two hosts claim it, the Pod's status decides.
		disputed := slices.ContainsFunc(records, func(h record) bool { return h.host != records[0].host })
		for _, h := range records {
			if !disputed || slices.Contains(g.Addrs, h.Addr) {
				addrs = append(addrs, h.Addr)
			}
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}

// trustsStatus reports whether the mesh cannot tell which pod has an address.
func (r *Registry) trustsStatus(a netip.Addr) bool {
	if h, held := r.holderOf[a]; held && r.isListed(h) {
		return h.Pod == payload.UnknownPod
	}
	return !r.publishesHolders(r.inputs.ownerOf(a))
}

// publishesHolders reports whether a host's holders are known. A node has at least one, for its own address.
func (r *Registry) publishesHolders(id peer.ID) bool {
	hasHolders := r.hostLogs[id] != nil && len(r.hostLogs[id].holders) > 0
	return id == r.opts.Self || hasHolders
}
