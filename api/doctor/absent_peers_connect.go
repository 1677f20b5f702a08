package doctor

import (
	"slices"
	"strings"
)

// hasAbsentPeers reports whether a member that has not been removed is absent. It does not look at the connections,
// because a rebooted host has none until it has reached a member.
func (f Facts) hasAbsentPeers() bool {
	return slices.ContainsFunc(f.Report.Router.Members(), isAbsent)
}

// adviseConnectFirst amends the hints that remove absent hosts or continue without them. Those hosts may be running
// at addresses that this host does not know.
func adviseConnectFirst(rs []Result) {
	const connect = "if an absent host is running at another address: weft connect ADDRESS; otherwise, "
	for i, r := range rs {
		givesUp := strings.Contains(r.Try, "rmpeer") || strings.Contains(r.Try, "prime --alone")
		if givesUp && !strings.Contains(r.Try, "connect ADDRESS") {
			rs[i].Try = connect + r.Try
		}
	}
}
