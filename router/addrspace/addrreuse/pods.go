package addrreuse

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

// Resolve corrects the pod addresses in a Kubernetes network policy, which may be nil. A group in it lists the pods
// that a rule selects, with the addresses from their status in the API server. That status is late for a new pod, and
// stale while the API server is unreachable. So the mesh's own records of who holds an address take precedence; see
// groupAddrs.
//
// Resolve does not modify policy. If it gets the same pointer as last time and no address has changed, it also returns
// the same pointer. It takes no lock, because it never runs concurrently with Update.
func (r *Registry) Resolve(policy *host.Policy) *host.Policy {
	last := r.lastResolution
	if policy == nil || len(policy.Groups) == 0 {
		return policy
	}
	// The version increases whenever a holder or an owner of addresses changes.
	if last.input == policy && last.version == r.version {
		return last.output
	}

	// Replace the addresses of each group that lists pods, in a copy of the policy.
	pods := r.recordsByPod()
	resolved := *policy
	resolved.Groups = maps.Clone(policy.Groups)
	unchanged := last.input == policy
	for name, group := range policy.Groups {
		if len(group.Pods) > 0 {
			group.Addrs = r.groupAddrs(group, pods)
			resolved.Groups[name] = group
			unchanged = unchanged && slices.Equal(group.Addrs, last.output.Groups[name].Addrs)
		}
	}

	// The version also increases for addresses outside the policy. Keep the earlier pointer then, so that the caller
	// sees no change.
	r.lastResolution = resolution{policy, &resolved, r.version}
	if unchanged {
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
func (r *Registry) groupAddrs(group host.PolicyGroup, pods map[string][]record) (addrs []netip.Addr) {
	// Keep an address from the Pods' status only if the mesh does not know who holds it.
	for _, a := range group.Addrs {
		if r.trustsStatus(a) {
			addrs = append(addrs, a)
		}
	}

	// Add the addresses that the group's pods hold according to the mesh.
	for _, uid := range group.Pods {
		records := pods[uid]
		// Any member can read a UID in the oplog. If two hosts claim it, the Pod's status decides.
		disputed := slices.ContainsFunc(records, func(h record) bool { return h.host != records[0].host })
		for _, h := range records {
			if !disputed || slices.Contains(group.Addrs, h.Addr) {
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
