package router

import (
	"cmp"
	"slices"
	"time"

	"weft/mesh"
	"weft/peer"
	"weft/router/report"
	"weft/router/space"
)

// addPeers adds the targets, connections and members to a report.
func (r *reporter) addPeers(out *report.Router, v *view, st *mesh.State, names map[peer.ID]string) {
	closed := r.tunnels.ClosedWays(st)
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
			target.Error = cmp.Or(closed[t.Peer], t.Err)
			isTarget[t.Peer] = true
		}
		out.Targets = append(out.Targets, target)

		// A target may be this host, because every host may be launched with the same list of peers.
		if t.Peer.IsZero() && t.State != mesh.TargetSelf {
			out.Connections = append(out.Connections, report.Connection{
				Outbound: true,
				Endpoint: t.Addr,
				State:    targetState(t),
				Error:    t.Err,
				Retry:    t.NextTry,
			})
		}
	}

	for _, p := range v.Plan.Peers {
		if v.isAbsentFormer(st, p.ID) {
			continue
		}
		c := r.tunnels.Connection(p, st, closed[p.ID])
		c.Outbound, c.Nickname = isTarget[p.ID], names[p.ID]
		out.Connections = append(out.Connections, c)
	}
	slices.SortFunc(out.Connections, func(a, b report.Connection) int {
		return cmp.Or(cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.Peer, b.Peer),
			cmp.Compare(a.Endpoint, b.Endpoint))
	})

	for _, h := range st.Hosts {
		if !v.Folded.Gone[h.ID] && (h.Self || !r.space.IsRemoved(h.ID)) {
			out.Peers = append(out.Peers, r.peerReport(h, v, closed[h.ID]))
		}
	}
}

// leadsToFormerMember reports whether a target belongs to a host that was reset, evicted or removed, even a forgotten one.
func (r *reporter) leadsToFormerMember(t mesh.Target, v *view, st *mesh.State) bool {
	return v.isAbsentFormer(st, t.Peer) || r.targets.IsStale(t) || r.mesh.Keyring().HasEvicted(t.Peer)
}

// peerReport describes a member of the mesh. closed is the reason why no tunnel to it is possible, if any.
func (r *reporter) peerReport(h mesh.Host, v *view, closed string) report.Peer {
	member := report.Peer{
		ID:       h.ID.String(),
		Nickname: h.Record.Nickname,
		Self:     h.Self,
		State:    peerState(h),
		Error:    closed,
	}
	member.RouterDown = h.RouterDown
	if !h.Self && h.Liveness != mesh.Alive {
		member.TakenBy = space.TakenBy(v.State, v.Ledger, h.ID)
	}
	for _, e := range h.Record.Endpoints {
		member.Endpoints = append(member.Endpoints, e.String())
	}

	for _, p := range v.Plan.Peers {
		if p.ID == h.ID {
			for _, a := range p.Config.AllowedIPs {
				member.AllowedIPs = append(member.AllowedIPs, a.String())
			}
			session := r.tunnels.HasSession(p.ID)
			member.Established = session && h.Liveness == mesh.Alive && closed == "" && !r.tunnels.Silent(p.ID)
		}
	}
	return member
}

func targetState(t mesh.Target) string {
	if t.State == "" {
		return mesh.TargetConnecting
	}
	return t.State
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
	case mesh.Left:
		return report.PeerLeft
	case mesh.Evicted:
		return report.PeerEvicted
	}
	return report.PeerUnseen
}

// describePeers adds to each member of a report what the tables and hints need to know about it.
func (r *reporter) describePeers(peers []report.Peer, st *mesh.State) {
	networks := r.networks.Registry()
	argument := r.space.Arguments(st)
	for i := range peers {
		member := &peers[i]
		id, _ := peer.ParseID(member.ID) // peerReport has formatted it
		h, _ := st.Host(id)
		member.Version = h.Record.Release()
		member.Ambiguous = member.Nickname != "" && argument(id) != member.Nickname
		for _, n := range networks[id] {
			member.Networks = append(member.Networks, report.Network{Name: n.Name, Subnet: n.Subnet})
		}

		if member.Self {
			// The host's record may truncate the version.
			member.Version = r.opts.Version
			_, unassigned := r.containers.Networks().Subnets()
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
