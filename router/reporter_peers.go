package router

import (
	"cmp"
	"slices"
	"time"

	"weft/api/report"
	"weft/internal/stringers"
	"weft/mesh"
	"weft/peer"
	"weft/router/addrspace"
)

// addPeers adds three lists to a report: the targets, which are the addresses that this host was told to dial; the
// connections, which are tunnels and unanswered targets; and the members.
func (r *reporter) addPeers(out *report.Router, v *view, st *mesh.State) {
	udpBlocked := r.tunnels.UDPBlockedHosts(st) // an error text for each such host
	isTarget := map[peer.ID]bool{}
	for _, t := range r.targets.List() {
		// A former member is still dialed, so that it can return, but is not expected to answer.
		if r.leadsToFormerMember(t, v, st) {
			out.RemovedTargets = append(out.RemovedTargets, t.Given)
			continue
		}

		target := report.Target{Address: t.Given, State: t.State, Error: t.Err, Retry: t.NextTry}
		if !t.Peer.IsZero() {
			target.Peer = t.Peer.String()
			target.Error = cmp.Or(udpBlocked[t.Peer], t.Err)
			isTarget[t.Peer] = true
		}
		out.Targets = append(out.Targets, target)

		// A target without a known host has no tunnel, so it is listed as a connection of its own. It may also be this
		// host, because every host may be launched with the same list of peers.
		if t.Peer.IsZero() && t.State != mesh.TargetSelf {
			out.Connections = append(out.Connections, report.Connection{
				Outbound: true,
				Endpoint: t.Addr,
				State:    cmp.Or(t.State, mesh.TargetConnecting),
				Error:    t.Err,
				Retry:    t.NextTry,
			})
		}
	}

	// Each planned tunnel is a connection. It counts as outbound if a target leads to that host.
	for _, p := range v.Plan.Peers {
		// A former member may keep a tunnel, which is listed only while that host is alive.
		if v.isAbsentFormer(st, p.ID) {
			continue
		}
		c := r.tunnels.Connection(p, st, udpBlocked[p.ID])
		c.Outbound, c.Nickname = isTarget[p.ID], nicknameIn(st, p.ID)
		out.Connections = append(out.Connections, c)
	}
	slices.SortFunc(out.Connections, func(a, b report.Connection) int {
		return cmp.Or(cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.Peer, b.Peer),
			cmp.Compare(a.Endpoint, b.Endpoint))
	})

	out.Peers = r.peerReports(v, st, udpBlocked)
}

// leadsToFormerMember reports whether a target belongs to a host that was reset, evicted or removed, even a forgotten
// one.
func (r *reporter) leadsToFormerMember(t mesh.Target, v *view, st *mesh.State) bool {
	return v.isAbsentFormer(st, t.Peer) || r.targets.IsStale(t) || r.mesh.Keyring().HasEvicted(t.Peer)
}

// peerReport describes a member of the mesh. tunnelErr is the reason why no tunnel to it is possible, if any.
func (r *reporter) peerReport(h mesh.Host, v *view, tunnelErr string) report.Peer {
	member := report.Peer{
		ID:       h.ID.String(),
		Nickname: h.Record.Nickname,
		Self:     h.Self,
		State:    peerState(h),
		Error:    tunnelErr,

		RouterDown: h.RouterDown,
		Endpoints:  stringers.Strings(h.Record.Endpoints),
	}
	// Another host may have taken over the address space of an absent one.
	if !h.Self && h.Liveness != mesh.Alive {
		member.TakenBy = addrspace.TakenBy(v.State, v.Ledger, h.ID)
	}

	for _, p := range v.Plan.Peers {
		if p.ID == h.ID {
			member.AllowedIPs = stringers.Strings(p.Config.AllowedIPs)

			// A WireGuard session outlives its peer for a while, so the host must also be alive and answer probes.
			session := r.tunnels.HasSession(p.ID)
			member.Established = session && h.Liveness == mesh.Alive && tunnelErr == "" &&
				!r.tunnels.IsUnresponsive(p.ID)
		}
	}
	return member
}

func peerState(h mesh.Host) string {
	if h.Self {
		return report.PeerAlive
	}
	switch h.Liveness {
	case mesh.Alive:
		return report.PeerAlive
	case mesh.Failed:
		return report.PeerFailed
	case mesh.Stopped:
		return report.PeerLeft
	case mesh.Evicted:
		return report.PeerEvicted
	}
	return report.PeerUnseen
}

// describePeers adds to each member of a report what the tables and hints need to know about it.
func (r *reporter) describePeers(peers []report.Peer, st *mesh.State) {
	networks := r.networks.Registry()
	// argument names a host in a command: by its nickname if that is unambiguous, and else by its ID.
	argument := r.space.Arguments(st)
	justJoined := map[peer.ID]bool{}
	for _, arrival := range r.mesh.Arrivals(time.Now().Add(-connectGrace)) {
		// A member without a time is one that this host has never heard from.
		justJoined[arrival.ID] = !arrival.At.IsZero()
	}

	for i := range peers {
		member := &peers[i]
		id, _ := peer.ParseID(member.ID) // peerReport has formatted it
		h, _ := st.Host(id)
		member.Version, member.JustJoined = h.Record.Release(), justJoined[id]
		member.Ambiguous = member.Nickname != "" && argument(id) != member.Nickname
		for _, n := range networks[id] {
			member.Networks = append(member.Networks, report.Network{Name: n.Name, Subnet: n.Subnet})
		}

		if member.Self {
			// The host's record may truncate the version.
			member.Version = r.opts.Version
			// Only this host knows its networks that have no subnet yet.
			_, unassigned := r.containers.DockerDriver().Subnets()
			for _, name := range slices.Sorted(slices.Values(unassigned)) {
				// A network has no name until Docker has reported one.
				if name != "" {
					member.Networks = append(member.Networks, report.Network{Name: name})
				}
			}
		} else if !member.Established {
			member.LastContact = r.tunnels.LastContact(id).UTC().Truncate(time.Second)
		}
	}
}

// peerReports describes this host, and the others unless they were reset or count as removed. udpBlocked may be nil.
func (r *reporter) peerReports(v *view, st *mesh.State, udpBlocked map[peer.ID]string) (peers []report.Peer) {
	for _, h := range st.Hosts {
		// Hosts that were reset are omitted, and so are removed ones that are not expected back.
		if !v.Folded.Gone[h.ID] && (h.Self || !r.space.IsRemoved(h.ID)) {
			peers = append(peers, r.peerReport(h, v, udpBlocked[h.ID]))
		}
	}
	return peers
}
