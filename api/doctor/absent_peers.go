package doctor

import (
	"slices"
	"strings"

	"weft/api/report"
)

// This file is about a host that works alone, because its peers are off.

// allocatesUnconfirmed reports whether the host has stopped waiting for a peer to confirm its state.
func (f Facts) allocatesUnconfirmed() bool {
	i := f.Report.IPAM
	isStale := f.Report.Router.HasNotice(report.NoticeStateStale)
	return isStale && i != nil && i.StatusDetail.Code != report.IPAMAwaitingPeer
}

// peersAreStopped reports whether there are other members, and all of them have announced a stop.
func (f Facts) peersAreStopped() bool {
	members := f.Report.Router.Members()
	notStopped := func(p report.Peer) bool { return !p.Self && p.State != report.PeerLeft }
	return len(members) > 1 && !slices.ContainsFunc(members, notStopped)
}

// needsNoAction reports whether a notice only follows from working alone, and blocks no allocation.
func (f Facts) needsNoAction(n report.Notice) bool {
	if n.Code == report.NoticeStateStale {
		return f.allocatesUnconfirmed()
	}
	return report.IsSymptom(n, report.StoppedPeers) && f.peersAreStopped()
}

// withAbsentPeers returns the connections, and a failed one for each absent member that lacks one. A rebooted host has
// no connections until it has reached a member.
func (f Facts) withAbsentPeers() []report.Connection {
	all := slices.Clone(f.Report.Router.Connections)
	for _, p := range f.Report.Router.Members() {
		listed := slices.ContainsFunc(all, func(c report.Connection) bool { return c.Peer == p.ID })
		if !listed && p.State != report.PeerAlive {
			all = append(all, report.Connection{Peer: p.ID, Nickname: p.Nickname, State: report.StateFailed})
		}
	}
	return all
}

// advisePrimeFirst amends the hints that remove hosts, which a host refuses while its state is unconfirmed.
func advisePrimeFirst(rs []Result) {
	const prime = "weft prime --alone && "
	for i, r := range rs {
		if !strings.Contains(r.Try, prime) {
			rs[i].Try = strings.Replace(r.Try, "weft rmpeer", prime+"weft rmpeer", 1)
		}
	}
}
