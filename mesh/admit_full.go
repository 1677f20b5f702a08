package mesh

import (
	"fmt"
	"time"

	"weft/mesh/oplog"
)

// checkRoom refuses the join of a host for which this host has no room. It would otherwise get a tunnel and seem to
// be a member, although its oplog is dropped.
func (ss *sessions) checkRoom(l *link) *Refusal {
	ss.mu.Lock()
	if l.purpose != purposeJoin || ss.members.hasRoom(l.id) {
		ss.mu.Unlock()
		return nil
	}
	changed := ss.noticeFullLocked()
	ss.unlockAndNotifyIf(changed)

	text := fmt.Sprintf("the mesh is full: it counts %d hosts, including dead ones and former voters", oplog.MaxAuthors)
	return &Refusal{RefusedFull, text}
}

// FullHint is the advice for a mesh that has reached its limit of hosts.
const FullHint = "on a member, remove dead hosts with `weft rmpeer --dead`; if there are none, create a new mesh: " +
	"see docs/limits.md#how-long-a-mesh-lasts"

// noticeFullLocked reports whether the notice is new.
func (ss *sessions) noticeFullLocked() bool {
	return ss.notices.put("mesh-full", Notice{
		Message: fmt.Sprintf("cannot add another host: this host has reached its limit of %d peers",
			oplog.MaxAuthors-1),
		Hint: FullHint,
	}, time.Now())
}
