package doctor

import (
	"fmt"
	"slices"

	"weft/api/report"
	"weft/internal/nicknames"
)

// checkOldIdentities names the absent members whose nickname a live member has, as after a reinstallation. The results
// are no problems, because two machines may share a name, and one of them may merely be off.
func checkOldIdentities(f Facts) (out []Result) {
	members := f.Report.Router.Members()
	for _, old := range members {
		isSuccessor := func(p report.Peer) bool { return p.State == report.PeerAlive && p.Nickname == old.Nickname }
		if !isAbsent(old) || old.Nickname == "" || !slices.ContainsFunc(members, isSuccessor) {
			continue
		}

		remove := "weft rmpeer "
		if f.lacksQuorum() {
			remove += "--force "
		}
		out = append(out, Warning("identity",
			fmt.Sprintf("%s is absent, and a live member has its name: if that host was reinstalled, this is "+
				"its old identity, which keeps its address space and any vote",
				nicknames.Label(old.ID, old.Nickname)),
			"if it is not a second machine of that name, take over its addresses: "+remove+old.ID))
	}
	return out
}

// isAbsent reports whether a member has failed or stopped, or has not been seen since this router started.
func isAbsent(p report.Peer) bool {
	return p.State == report.PeerFailed || p.State == report.PeerUnseen || p.State == report.PeerLeft
}

// lacksQuorum reports whether removing a host takes --force, because no majority of the voters is reachable.
func (f Facts) lacksQuorum() bool {
	i := f.Report.IPAM
	return i != nil && len(i.Electors) > 0 && i.ReachableElectors <= len(i.Electors)/2
}
