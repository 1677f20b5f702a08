package mesh

import (
	"context"
	"time"

	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/peer"
)

// recoverOwnEntryLocked stores an entry of this host's own log that another host has sent, and reports
// whether it is new.
func (l *logs) recoverOwnEntryLocked(p oplog.VerifiedEntry, origin oplog.Origin) (isNew bool) {
	wasOvertaken := l.own.PeersAreAhead()
	isNew = l.own.Receive(p, origin)
	if !wasOvertaken && l.own.PeersAreAhead() {
		l.notices.set("rolled-back", "peers hold oplog entries that this host wrote but no longer has: "+
			"was the machine restored from a backup or snapshot? "+
			"The entries are recovered automatically", time.Now())
	}
	return isNew
}

func (l *logs) requestEpochIfNeededLocked() {
	if l.own.NeedsEpoch(time.Now()) {
		wait.Signal(l.epochRequests)
	}
}

// recheckOwnLog re-evaluates the recovery state of this host's oplog, after a sync or when PartialPatience has elapsed.
func (l *logs) recheckOwnLog() {
	l.mu.Lock()
	l.requestEpochIfNeededLocked()
	l.unlockAndNotify()
}

// finishRequest is called at the end of each sync, also after an error.
func (l *logs) finishRequest(req *oplog.Request) {
	l.mu.Lock()
	deliveredOwn := l.own.EndSync(req)
	l.mu.Unlock()
	if deliveredOwn {
		l.recheckOwnLog()
	}
}

// confirmOwnLog records that a peer has sent all that it has; see Recovery.Confirm.
func (l *logs) confirmOwnLog(from peer.ID, theirs oplog.Holdings) {
	now := time.Now()
	l.mu.Lock()
	before := l.own.State(now)
	alreadyNeeded := l.own.NeedsEpoch(now)
	if l.own.Confirm(from, theirs, now) {
		// The wait for partial epochs starts now, and nothing else would notice its end.
		wait.Remind(oplog.PartialPatience, l, (*logs).recheckOwnLog)
	}
	if !alreadyNeeded {
		l.requestEpochIfNeededLocked()
	}
	l.unlockAndNotifyIf(l.own.State(now) != before)
}

// ReconfirmOwnLog clears State.OwnLogConfirmed until a peer has again sent everything it holds of this host's
// oplog, since earlier confirmations may be stale.
func (m *Mesh) ReconfirmOwnLog() {
	m.mu.Lock()
	m.logs.own.Reconfirm(time.Now())
	m.invalidateStateLocked()
	m.mu.Unlock()
}

// Sync exchanges oplogs with a host through the tunnel. On success, this host has received everything that the other
// held. State.OwnLogConfirmed is false until any recovered entries of its own are in its oplog.
func (m *Mesh) Sync(ctx context.Context, id peer.ID) error { return m.syncer.syncWith(ctx, id) }

// noticeDepartureLocked raises a notice if this host was reset but runs with older state,
// in which case peers ignore its entries.
func (l *logs) noticeDepartureLocked(now time.Time) (changed bool) {
	return l.own.HasDeparted() && l.notices.put("departed", Notice{
		Message: "this host, or a copy of its machine, was reset and has left the mesh permanently; " +
			"its state predates the reset, so peers ignore its updates",
		Hint: "run `" + ResetCopy + "` here, and launch it again with a new identity",
	}, now)
}
