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
func (r *reporter) addPeers(rr *report.Router, v *view, st *mesh.State, names map[peer.ID]string) {
	closed := r.tunnels.ClosedWays(st)
	isTarget := map[peer.ID]bool{}
	for _, t := range r.targets.List() {
		if r.leadsToFormer(t, v, st) { // still dialed, so that the host can return, but not expected to answer
			rr.RemovedTargets = append(rr.RemovedTargets, t.Given)
			continue
		}
		tr := report.Target{Address: t.Given, State: t.State, Error: t.Err, Retry: t.NextTry}
		if !t.Peer.IsZero() {
			tr.Peer = t.Peer.String()
			tr.Error = cmp.Or(closed[t.Peer], t.Err)
			isTarget[t.Peer] = true
		}
		rr.Targets = append(rr.Targets, tr)
		if t.Peer.IsZero() && t.State != mesh.TargetSelf { // every host may be launched with the same list of peers
			rr.Connections = append(rr.Connections, report.Connection{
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
		rr.Connections = append(rr.Connections, c)
	}
	slices.SortFunc(rr.Connections, func(a, b report.Connection) int {
		return cmp.Or(cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.Peer, b.Peer),
			cmp.Compare(a.Endpoint, b.Endpoint))
	})
	for _, h := range st.Hosts {
		if !v.Folded.Gone[h.ID] && (h.Self || !r.space.IsRemoved(h.ID)) {
			rr.Peers = append(rr.Peers, r.peerReport(h, v, closed[h.ID]))
		}
	}
}

// leadsToFormer reports whether a target belongs to a host that was reset, evicted or removed, even a forgotten one.
func (r *reporter) leadsToFormer(t mesh.Target, v *view, st *mesh.State) bool {
	return v.isAbsentFormer(st, t.Peer) || r.targets.IsStale(t) || r.mesh.Keyring().HasEvicted(t.Peer)
}

// peerReport describes a member of the mesh. closed is the reason why no tunnel to it is possible, if any.
func (r *reporter) peerReport(h mesh.Host, v *view, closed string) report.Peer {
	pr := report.Peer{ID: h.ID.String(), Nickname: h.Record.Nickname, Self: h.Self, State: liveness(h), Error: closed}
	pr.RouterDown = h.RouterDown
	if !h.Self && h.Liveness != mesh.Alive {
		pr.TakenBy = space.TakenBy(v.State, v.Ledger, h.ID)
	}
	for _, e := range h.Record.Endpoints {
		pr.Endpoints = append(pr.Endpoints, e.String())
	}
	for _, p := range v.Plan.Peers {
		if p.ID == h.ID {
			for _, a := range p.Config.AllowedIPs {
				pr.AllowedIPs = append(pr.AllowedIPs, a.String())
			}
			session := r.tunnels.HasSession(p.ID)
			pr.Established = session && h.Liveness == mesh.Alive && closed == "" && !r.tunnels.Silent(p.ID)
		}
	}
	return pr
}

func targetState(t mesh.Target) string {
	if t.State == "" {
		return mesh.TargetConnecting
	}
	return t.State
}

func liveness(h mesh.Host) string {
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
	networks, argument := r.networks.Registry(), r.space.Arguments(st)
	for i := range peers {
		p := &peers[i]
		id, _ := peer.ParseID(p.ID) // it is the text of one
		h, _ := st.Host(id)
		p.Version = h.Record.Release()
		p.Ambiguous = p.Nickname != "" && argument(id) != p.Nickname
		for _, n := range networks[id] {
			p.Networks = append(p.Networks, report.Network{Name: n.Name, Subnet: n.Subnet})
		}
		if p.Self {
			p.Version = r.o.Version // the record may truncate it
			_, unassigned := r.containers.Networks().Subnets()
			for _, name := range slices.Sorted(slices.Values(unassigned)) {
				// A network has no name until Docker has reported one.
				if name != "" {
					p.Networks = append(p.Networks, report.Network{Name: name})
				}
			}
		} else if !p.Established {
			p.LastContact = r.tunnels.LastContact(id).UTC().Truncate(time.Second)
		}
	}
}
