package addrspace

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"

	"weft/api"
	"weft/internal/abridge"
	"weft/internal/nicknames"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// FindPeer returns the host that an operator means by name: a peer ID, a nickname, or a hostname that is too long for a
// nickname and was cut to make one. It fails if no host matches, or if several do.
func FindPeer(st *mesh.State, name string) (mesh.Host, error) {
	var found []mesh.Host
	for _, h := range st.Hosts {
		if h.ID.String() == name {
			return h, nil
		}
		if name != "" && h.Record.HasName(name) { // the nickname, or the long name from which it was cut
			found = append(found, h)
		}
	}

	// An evicted host gives way to its replacement of the same nickname. That is unsafe for a name that had to be cut:
	// "…-db-1" may also match a host of an old release that is called "…-db-2", which would then be selected.
	nickname := nicknames.Shorten(name)
	if name == nickname && slices.ContainsFunc(found, isNotEvicted) {
		found = slices.DeleteFunc(found, func(h mesh.Host) bool { return h.Liveness == mesh.Evicted })
	}

	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return mesh.Host{}, api.NotFound("`weft hosts` lists them", "no host %q is known", name)
	}

	var ids []string
	for _, h := range found[:min(len(found), maxHostsShown)] {
		ids = append(ids, fmt.Sprintf("%v (%v)", h.ID, h.Liveness))
	}
	return mesh.Host{}, api.Conflict("specify the peer ID instead: "+strings.Join(ids, ", "),
		"%d hosts have the nickname %q", len(found), nickname)
}

// withDeadNamesake adds the whole command to the error about a shared nickname, if exactly one of its hosts
// is down. weft does not choose that host: it may be another machine that is switched off, while the intended
// one still seems alive.
func withDeadNamesake(err error, st *mesh.State, name string) error {
	down := slices.DeleteFunc(slices.Clone(st.Hosts), func(h mesh.Host) bool {
		return h.Record.Nickname != name || isUp(h) || h.Liveness == mesh.Evicted
	})
	if e, ok := errors.AsType[*api.Error](err); ok && e.HTTPStatus == http.StatusConflict && len(down) == 1 {
		e.HintText = fmt.Sprintf("only one is down; check its address and last contact in `weft hosts`, "+
			"and if it is gone for good: weft rmpeer %v", down[0].ID)
	}
	return err
}

// findHost is FindPeer, except that a former member yields its nickname to a host that has replaced it. The receiver
// may be nil.
func (v *ringView) findHost(st *mesh.State, name string) (mesh.Host, error) {
	if id, err := peer.ParseID(name); err == nil {
		if h, ok := st.Host(id); ok {
			return h, nil
		}
	}

	// A long hostname must be unique among all hosts; see FindPeer.
	if nicknames.Shorten(name) != name {
		return FindPeer(st, name)
	}
	return FindPeer(v.withoutReplaced(st), name)
}

// Arguments is mesh.State.CLINamer for the names that Find resolves.
func (m *Manager) Arguments(st *mesh.State) func(peer.ID) string {
	return m.cachedRing.Load().withoutReplaced(st).CLINamer()
}

// hostArgument names a host in the command of a hint.
func (v *ringView) hostArgument(id peer.ID) string { return v.withoutReplaced(v.State).CLINamer()(id) }

// withoutReplaced returns the hosts of st, except the former members whose nickname belongs to another host. A host
// that still owns address space is never left out. The receiver may be nil.
func (v *ringView) withoutReplaced(st *mesh.State) *mesh.State {
	if v == nil {
		return st
	}

	rank := v.nicknameRanking()
	best := map[string]int{}
	for _, h := range st.Hosts {
		if h.Liveness != mesh.Evicted {
			best[h.Record.Nickname] = max(best[h.Record.Nickname], rank(h))
		}
	}

	isReplaced := func(h mesh.Host) bool {
		return rank(h) < best[h.Record.Nickname] && !v.Ledger.Owns(ledgerID(h))
	}
	return &mesh.State{Hosts: slices.DeleteFunc(slices.Clone(st.Hosts), isReplaced)}
}

// nicknameRanking returns a function that ranks a host's claim to its nickname. A current member has the highest rank.
// Then comes a former member that still votes, and so must be removed, and then the host that was removed last, so that
// its removal can be repeated.
func (v *ringView) nicknameRanking() func(mesh.Host) int {
	voters := v.Ledger.Voters()
	removalOrder := map[ipam.HostID]int{}
	for i, t := range v.Ledger.Takeovers() {
		removalOrder[t.From] = i + 1
	}

	return func(h mesh.Host) int {
		o := ledgerID(h)
		takenOver := h.Liveness != mesh.Alive && !v.Ledger.CanTakeOver(o)
		switch {
		case !v.wasReset(h.ID) && !takenOver:
			return math.MaxInt
		case slices.Contains(voters, o):
			return math.MaxInt - 1
		}
		return removalOrder[o]
	}
}

// hostLabel returns a host's display name.
func hostLabel(st *mesh.State, o ipam.HostID) string {
	h, _ := st.Host(peer.ID(o))
	return nicknames.Label(peer.ID(o).String(), h.Record.Nickname)
}

// maxHostsShown is how many hosts one message names.
const maxHostsShown = 8

// labels is label for several hosts.
func (v *ringView) labels(hosts []ipam.HostID) string {
	var names []string
	for _, host := range hosts {
		names = append(names, v.label(host))
	}
	return abridge.List(names, maxHostsShown, ", and ")
}

// ledgerID returns the ID by which the ledger knows a host.
func ledgerID(h mesh.Host) ipam.HostID { return ipam.HostID(h.ID) }

// peerIDs converts the ledger's host IDs to the mesh's.
func peerIDs(hosts []ipam.HostID) (ids []peer.ID) {
	for _, h := range hosts {
		ids = append(ids, peer.ID(h))
	}
	return ids
}
