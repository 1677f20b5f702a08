package multicast

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"weft/host"
	"weft/internal/prefixes"
	"weft/peer"
	"weft/router/payload"
)

const (
	// queryInterval and membershipTimeout are the IGMP defaults (RFC 3376, section 8).
	queryInterval     = 125 * time.Second
	membershipTimeout = 2*queryInterval + 10*time.Second
	// maxResponseTime is how long a container may delay its report.
	maxResponseTime = 500 * time.Millisecond
	// blockTimeout is how long a membership lasts after the container has left a source, unless it answers the
	// query that follows.
	blockTimeout = 5 * time.Second
	// reportsPerSecond limits the IGMP group records of one container: enough to repeat all of its groups.
	reportsPerSecond = 4 * maxGroups
	// maxGroups limits the groups tracked per container.
	maxGroups = 1024
	// maxAnnounced limits the groups that this host announces individually. Beyond it, it requests all
	// groups.
	maxAnnounced = 64
	// withdrawDelay is how long a group stays announced without members, and minAnnounceTime is the minimum
	// lifetime of an announcement. They limit the oplog entries that a container causes by cycling through
	// groups.
	withdrawDelay   = time.Minute
	minAnnounceTime = 10 * time.Minute

	// outBytesPerSecond limits the bytes that one container sends to other hosts, counting each copy.
	outBytesPerSecond = 16 << 20
	// inBytesPerSecond and inBurstBytes limit what all other hosts together send to this one, in bytes.
	inBytesPerSecond = 128 << 20
	inBurstBytes     = 32 << 20
	// encapOverhead is the approximate encapsulation overhead of a packet between hosts, in bytes.
	encapOverhead = 120
)

// table tracks the group memberships of local containers and of other hosts.
type table struct {
	containers map[string]*container // by the host's interface
	byAddr     map[netip.Addr]*container
	announced  map[payload.Membership]announcement // what this host announces

	remoteMembers map[netip.Addr][]remoteMember // by group
	// allowedSources has the prefixes from which each other host may send.
	allowedSources map[peer.ID][]netip.Prefix
}

// container is a local container.
type container struct {
	host.Container
	linkIndex   int                      // of its interface
	groups      map[netip.Addr]time.Time // time of the last report for each group
	nextQuery   time.Time
	sendLimit   *rate.Limiter // of what it sends to other hosts
	reportLimit *rate.Limiter // of its IGMP records
}

// announcement records when a group was first announced and when it last had a member.
type announcement struct{ announcedAt, lastWanted time.Time }

func (a announcement) expired(now time.Time) bool {
	return now.Sub(a.lastWanted) > withdrawDelay && now.Sub(a.announcedAt) > minAnnounceTime
}

// remoteMember is another host with members of a group in a subnet.
type remoteMember struct {
	id     peer.ID
	subnet netip.Prefix
}

func newTable() *table {
	return &table{containers: map[string]*container{}, announced: map[payload.Membership]announcement{}}
}

// setLocal sets the local containers. index returns an interface's index. A recreated interface means that
// the container has restarted, so its memberships are reset.
func (t *table) setLocal(local []host.Container, index func(link string) (int, bool)) {
	previous := t.containers
	t.containers, t.byAddr = make(map[string]*container, len(local)), make(map[netip.Addr]*container, len(local))
	for _, workload := range local {
		i, ok := index(workload.Veth)
		// The next reconciliation creates an interface that is missing.
		if !ok {
			continue
		}

		// A container that keeps its interface keeps its memberships and its rate limits.
		c := previous[workload.Veth]
		if c == nil || c.linkIndex != i {
			c = &container{
				linkIndex:   i,
				groups:      map[netip.Addr]time.Time{},
				sendLimit:   rate.NewLimiter(outBytesPerSecond, outBytesPerSecond),
				reportLimit: rate.NewLimiter(reportsPerSecond, reportsPerSecond),
			}
		}

		c.Container = workload
		t.containers[workload.Veth] = c
		for _, a := range workload.Addrs {
			t.byAddr[a.Addr()] = c
		}
	}
}

// setHosts sets the memberships of all hosts. On the first call it adopts this host's own announcements from
// before the restart, so that they remain while its containers are queried.
func (t *table) setHosts(now time.Time, self peer.ID, all map[peer.ID][]payload.Membership) (announcedChanged bool) {
	first := t.remoteMembers == nil
	t.remoteMembers = map[netip.Addr][]remoteMember{}
	for id, ms := range all {
		for _, m := range ms {
			switch {
			case id != self:
				t.remoteMembers[m.Group] = append(t.remoteMembers[m.Group], remoteMember{id, m.Subnet})
			case first:
				t.announced[m], announcedChanged = announcement{lastWanted: now}, true
			}
		}
	}
	return announcedChanged
}

// claimReportQuota takes n IGMP records from a container's rate limit, and reports whether they are within it.
func (t *table) claimReportQuota(now time.Time, from netip.Addr, n int) bool {
	c := t.byAddr[from]
	return c == nil || c.reportLimit.AllowN(now, n)
}

// applyReports applies a container's reports, and reports whether it has joined or left a group.
func (t *table) applyReports(now time.Time, from netip.Addr, reports []groupReport) (changed bool) {
	c := t.byAddr[from]
	if c == nil {
		return false
	}

	for _, rep := range reports {
		lastReport, wasMember := c.groups[rep.group]
		switch {
		case rep.sourcesBlocked:
			// The container has left some sources, perhaps its last. Query it now, and backdate its last report, so
			// that the membership expires after blockTimeout unless it answers.
			if backdated := now.Add(blockTimeout - membershipTimeout); wasMember && lastReport.After(backdated) {
				c.groups[rep.group], c.nextQuery = backdated, now
			}
		case !rep.member:
			delete(c.groups, rep.group)
		case wasMember || len(c.groups) < maxGroups:
			c.groups[rep.group] = now
		}

		_, isMember := c.groups[rep.group]
		changed = changed || wasMember != isMember
		if rep.suppressesOthers {
			t.assumeMembers(now, c.subnetOf(from), rep.group)
		}
	}
	return changed
}

// assumeMembers handles an IGMPv1 or v2 report, which suppresses those of other members: any container in the
// subnet may be one. Half of maxGroups is reserved for a container's own reports.
func (t *table) assumeMembers(now time.Time, subnet netip.Prefix, group netip.Addr) {
	for _, other := range t.containers {
		_, was := other.groups[group]
		inSubnet := slices.ContainsFunc(other.Addrs, func(a netip.Prefix) bool { return a.Masked() == subnet })
		if inSubnet && (was || len(other.groups) < maxGroups/2) {
			other.groups[group] = now
		}
	}
}

// subnetOf returns the subnet in which a container has an address.
func (c *container) subnetOf(a netip.Addr) (subnet netip.Prefix) {
	for _, p := range c.Addrs {
		if p.Addr() == a {
			subnet = p.Masked()
		}
	}
	return subnet
}

// takeDueQueries returns the interfaces of the containers to query now, and schedules their next query.
func (t *table) takeDueQueries(now time.Time) (links []int) {
	for _, c := range t.containers {
		if !c.UnicastOnly && !now.Before(c.nextQuery) {
			c.nextQuery = now.Add(queryInterval)
			links = append(links, c.linkIndex)
		}
	}
	return links
}

// updateAnnounced expires memberships and announcements, and announces the groups that local containers are members of,
// and their subnets' broadcasts. It reports whether the announced set has changed.
func (t *table) updateAnnounced(now time.Time) (changed bool) {
	// Expire first, so that the groups an expired EveryGroup covered are announced below without a gap.
	maps.DeleteFunc(t.announced, func(_ payload.Membership, announced announcement) bool {
		changed = changed || announced.expired(now)
		return announced.expired(now)
	})

	for _, c := range t.containers {
		if c.UnicastOnly {
			continue
		}
		maps.DeleteFunc(c.groups, func(_ netip.Addr, last time.Time) bool {
			return now.Sub(last) > membershipTimeout
		})

		// IGMP does not say which address has joined, so each group is announced in all of the container's subnets.
		for _, a := range c.Addrs {
			if isNew := t.markWanted(now, a.Masked(), payload.Broadcast); isNew {
				changed = true
			}
			for g := range c.groups {
				if isNew := t.markWanted(now, a.Masked(), g); isNew {
					changed = true
				}
			}
		}
	}
	return changed
}

// markWanted announces a group in a subnet, or keeps its announcement alive, and reports whether that adds one. Beyond
// maxAnnounced it requests all of the subnet's groups instead, until there is room again.
func (t *table) markWanted(now time.Time, subnet netip.Prefix, group netip.Addr) (isNew bool) {
	membership := payload.Membership{Subnet: subnet, Group: group}
	if _, named := t.announced[membership]; !named && group != payload.Broadcast {
		all := payload.Membership{Subnet: subnet, Group: payload.EveryGroup}
		if len(t.announced) >= maxAnnounced {
			membership = all
		} else if _, ok := t.announced[all]; ok {
			// There is room again, but the request for all groups still covers this one. That request is left to
			// expire, and the group is then announced by itself.
			return false
		}
	}

	announced, was := t.announced[membership]
	if !was {
		announced.announcedAt = now
	}
	announced.lastWanted = now
	t.announced[membership] = announced
	return !was
}

// hostsByGroup returns the sorted hosts of each group.
func (t *table) hostsByGroup(self peer.ID) map[payload.Membership][]peer.ID {
	all := map[payload.Membership][]peer.ID{}
	for m := range t.announced {
		all[m] = append(all[m], self)
	}
	for g, hosts := range t.remoteMembers {
		for _, h := range hosts {
			m := payload.Membership{Subnet: h.subnet, Group: g}
			all[m] = append(all[m], h.id)
		}
	}

	for _, ids := range all {
		slices.SortFunc(ids, peer.ID.Compare)
	}
	return all
}

// remoteGroups returns the groups with members on other hosts. Packets for other groups need not be captured.
func (t *table) remoteGroups() []netip.Addr {
	return slices.SortedFunc(maps.Keys(t.remoteMembers), netip.Addr.Compare)
}

// routeOutbound returns the hosts to forward a local container's packet to, and the sender's subnet. It charges all
// copies to the container's rate limit, and withinLimit is false if they exceed that.
func (t *table) routeOutbound(now time.Time, pkt packet) (ids []peer.ID, subnet netip.Prefix, withinLimit bool) {
	c := t.byAddr[pkt.src]
	if c == nil {
		return nil, subnet, true
	}

	subnet = c.subnetOf(pkt.src)
	// A broadcast goes to all hosts with containers in the subnet. A multicast goes to those that have announced its
	// group, or all groups.
	candidates := t.remoteMembers[payload.Broadcast]
	if pkt.dst.IsMulticast() && pkt.dst != allSystems {
		candidates = slices.Concat(t.remoteMembers[pkt.dst], t.remoteMembers[payload.EveryGroup])
	} else if !isBroadcast(pkt, subnet) {
		return nil, subnet, true
	}

	// A host without an allowed address in the subnet may use that subnet for another network.
	for _, h := range candidates {
		sameNetwork := h.subnet == subnet && slices.ContainsFunc(t.allowedSources[h.id], subnet.Overlaps)
		if sameNetwork && !slices.Contains(ids, h.id) {
			ids = append(ids, h.id)
		}
	}
	return ids, subnet, c.sendLimit.AllowN(now, len(ids)*(len(pkt.raw)+encapOverhead))
}

// routeInbound returns the interfaces of the local containers that receive another host's packet from subnet.
// Containers in a wider, enclosing subnet do not. ok is false if that host may not use the source address.
func (t *table) routeInbound(from peer.ID, subnet netip.Prefix, pkt packet) (links []int, ok bool) {
	if !prefixes.AnyContains(t.allowedSources[from], pkt.src) {
		return nil, false
	}

	inSubnet := func(a netip.Prefix) bool { return a.Masked() == subnet }
	for _, c := range t.containers {
		if c.UnicastOnly || !slices.ContainsFunc(c.Addrs, inSubnet) {
			continue
		}

		_, member := c.groups[pkt.dst]
		if member || isBroadcast(pkt, subnet) {
			links = append(links, c.linkIndex)
		}
	}
	return links, true
}

// isBroadcast reports whether a packet is addressed to the whole subnet. That includes 224.0.0.1, which every
// container joins without a report.
func isBroadcast(pkt packet, subnet netip.Prefix) bool {
	if pkt.dst == payload.Broadcast || pkt.dst == allSystems {
		return true
	}

	// The subnet's broadcast address has all host bits set. A /31 or /32 has none (RFC 3021).
	return subnet.Bits() < 31 && pkt.dst == prefixes.Last(subnet) && subnet.Masked().Contains(pkt.src)
}
