package webui

import (
	"slices"

	"weft/api/report"
)

// connecting is the state of a host that the router has not yet had the time to reach, and the kind of its path.
const connecting = "connecting"

// isAwaited reports whether the router has just started or a host has just joined, and there is no sign that the host
// is down.
func isAwaited(router report.Router, p report.Peer) bool {
	isNew := router.JustStarted || p.JustJoined
	return isNew && p.Error == "" && (p.State == report.PeerUnseen || p.State == report.PeerAlive)
}

// withAwaitedUnknown returns a report in which the containers of awaited hosts are not unreachable. Their health is
// unknown until their host has a tunnel.
func withAwaitedUnknown(rep report.Report) report.Report {
	if rep.DNS == nil {
		return rep
	}

	awaited := map[string]bool{}
	rep.Router.Peers = slices.Clone(rep.Router.Peers)
	for i, p := range rep.Router.Peers {
		awaited[p.ID] = !p.Self && isAwaited(rep.Router, p)
		if awaited[p.ID] && !p.Established {
			rep.Router.Peers[i].RouterDown = true
		}
	}

	rep.DNS = new(*rep.DNS)
	rep.DNS.Entries = slices.Clone(rep.DNS.Entries)
	for i, e := range rep.DNS.Entries {
		rep.DNS.Entries[i].Hidden = e.Hidden && !awaited[e.Peer]
	}
	return rep
}
