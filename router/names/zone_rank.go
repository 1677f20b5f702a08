package names

import (
	"math/bits"
	"time"

	"weft/dns"
	"weft/mesh"
	"weft/peer"
)

const (
	farRank    = 20          // for a host whose RTT is unknown
	silentRank = farRank + 1 // for a host that is unreachable from this one
)

// rankOf converts an RTT to a rank: 1 below half a millisecond, plus one for each doubling. Near a boundary
// it keeps the previous rank, so that jitter does not reorder answers.
func rankOf(previous uint16, rtt time.Duration) uint16 {
	if rtt <= 0 {
		return farRank
	}

	class := func(d time.Duration) uint16 {
		return min(1+uint16(bits.Len64(uint64(d/(500*time.Microsecond)))), farRank-1)
	}
	if previous >= class(rtt*3/4) && previous <= class(rtt*5/4) {
		return previous
	}
	return class(rtt)
}

// ranked is the rank and state that rankLocked last gave a host.
type ranked struct {
	byRTT uint16        // its rank unless it is silent
	state dns.HostState // as the table has it
}

// rankLocked updates a host's rank and visibility in the table. member is zero if the host's record is unknown.
func (z *zone) rankLocked(edit *dns.Edit, id peer.ID, member *mesh.Host, hidden func(mesh.Host) bool) {
	previous, known := z.ranks[id]
	next := ranked{state: dns.HostState{Hidden: hidden(*member), RouterDown: member.RouterDown}}
	if z.rankByRTT && !member.Self {
		next.byRTT = rankOf(previous.byRTT, member.RTT)
	}
	next.state.Rank = next.byRTT
	// A host that is reachable only from others comes last. Its rank by RTT is kept for when that ends.
	if !member.Self && z.isSilent(id) {
		next.state.Rank = silentRank
	}

	if !known || next != previous {
		z.ranks[id] = next
		edit.SetHost(id.String(), next.state)
	}
}
