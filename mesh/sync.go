package mesh

import (
	"context"
	"errors"
	"fmt"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/wire"
	"weft/peer"
)

// msgType is the first byte of each message after the responses.
type msgType uint8

const (
	msgRoot    msgType = 1 // the sender's root, 32 bytes
	msgDigest  msgType = 2 // marks
	msgEntries msgType = 3 // AppendEntries
	msgDone    msgType = 4 // no more entries; no body
	msgReady   msgType = 5 // a Refusal: the result of the sync, or "busy" instead of a root
	msgCall    msgType = 6 // length u8, method | body
	msgReply   msgType = 7 // u8 0, body | u8 1, error text

	msgDatagram msgType = 8 // a tunnel packet over TCP; empty: a keepalive
)

const (
	// chunkBytes is the number of entry bytes sent per message. Both sides keep what they received if a sync is
	// interrupted, so small chunks make progress even on a slow link.
	chunkBytes  = 16 << 10
	maxChunk    = 256<<10 + 2 + oplog.MaxEntry // the most entry bytes accepted per message
	syncTimeout = 2 * time.Minute              // of a whole sync

	// rootInterval is how often a host sends its root to a random live host.
	rootInterval = time.Second
	// Once the root has not changed for rootIdleAfter, it is sent only every idleRootTicks-th time. A host
	// that has missed an entry still hears from the others, whose roots have changed.
	rootIdleAfter = 30 * time.Second
	idleRootTicks = 4
	// rootSettle is how long roots must differ before a sync starts, since entries may still be in flight.
	rootSettle = 150 * time.Millisecond
	// syncGap is the minimum interval between syncs started with the same host. maxSyncs limits concurrent
	// syncs: after a partition, every host on the other side has the same entries to send.
	syncGap  = time.Second
	maxSyncs = 2
)

// syncer runs anti-entropy syncs: it compares oplogs with a peer and transfers the missing
// entries. A root is a hash over a host's copy of all oplogs, and a digest says how much it has of each.
type syncer struct {
	*shared
	members    *members
	logs       *logs
	disk       *diskQueue
	gossip     *gossip
	sessions   *sessions
	schedule   *schedule
	mismatches chan rootMismatch // received root hashes that differ from this host's

	activeRepairs int                   // syncs that scheduleRepair has started and that have not finished
	nextRepairAt  map[peer.ID]time.Time // the earliest time for the next such sync with each host
}

// syncLogs brings both sides' copies of all oplogs up to date, in three steps:
//
//   - The hosts swap roots, which are hashes of all that they have. If those are equal, the sync is over.
//   - They swap digests, which say how much they have of each oplog.
//   - Each sends the entries that the other lacks.
//
// It returns the new entries if they are few enough to be worth forwarding. syncTurn is this sync's claim to one of a
// limited number of slots. The client already holds its slot; the server takes one only if the roots differ.
func (s *syncer) syncLogs(ctx context.Context, l *link, syncTurn *turn) (newEntries []oplog.Entry, err error) {
	ours, same, err := s.exchangeRoots(ctx, l, syncTurn)
	if err != nil {
		return nil, fmt.Errorf("exchange roots: %w", err)
	}
	// If both hosts start a sync at the same time, one of them yields. This one is now too far along for that.
	syncTurn.markAnswered()
	if same {
		// Both sides have the same effective oplogs, so this counts as a finished sync.
		s.members.markListComplete()
		// With equal roots, the peer has no entry that this host has lost of its own oplog. No digest is needed.
		s.logs.confirmOwnLog(l.id, oplog.Holdings{SameRoot: true})
		return nil, nil
	}

	s.counters.add("repairs")
	var theirs []oplog.Head
	// The client writes first and then reads, and the server does the reverse.
	err = inOrder(syncTurn.isClient,
		func() error { return l.write(msgDigest, oplog.AppendDigest(nil, ours)) },
		func() error {
			_, b, err := l.read(1+oplog.MaxDigest, msgDigest)
			if err == nil {
				theirs, err = oplog.ParseDigest(b)
			}
			return err
		})
	if err != nil {
		return nil, fmt.Errorf("exchange digests: %w", err)
	}

	// req tracks what this host lacks, which limits what else the peer may send. beginSync keeps this host from
	// deleting an oplog while the peer is about to send more of it.
	req := oplog.NewRequest(ours, theirs)
	s.logs.beginSync(req, theirs)
	defer s.logs.endSync(req)
	// For the entries, the order is reversed: the server sends first, and then receives.
	err = inOrder(!syncTurn.isClient,
		func() error { return s.sendMissing(l, theirs) },
		func() (err error) { newEntries, err = s.readEntries(l, req); return err })
	if err != nil {
		return nil, fmt.Errorf("exchange entries: %w", err)
	}

	// The peer has sent all that it has. This host therefore knows the members, and can tell from the peer's digest
	// whether it has lost entries of its own oplog.
	s.members.markListComplete()
	s.logs.confirmOwnLog(l.id, oplog.Holdings{Digest: theirs})
	return newEntries, nil
}

// exchangeRoots starts a sync by finding out whether there is anything to transfer. The client, and then the server,
// sends its root, a hash over its copies of all oplogs. The result says whether both are the same, and has this host's
// digest from the same moment: how much it has of each oplog.
//
// A host runs only a few syncs at a time, and syncTurn is this one's place among them. The client already has its
// place. The server waits for one only if the roots differ, and refuses the client as busy if it gets none.
func (s *syncer) exchangeRoots(
	ctx context.Context,
	l *link,
	syncTurn *turn,
) (digest []oplog.Head, same bool, err error) {
	digest, ours := s.digestAndRoot()
	if syncTurn.isClient {
		if err := l.write(msgRoot, ours[:]); err != nil {
			return nil, false, err
		}
		theirs, err := readRoot(l)
		return digest, theirs == ours, err
	}

	theirs, err := readRoot(l)
	if err != nil {
		return nil, false, err
	}
	if theirs != ours {
		if !syncTurn.begin(ctx, syncTurn.serverWait()) {
			return nil, false, s.refuseBusy(l)
		}
		// The oplogs may have changed while begin waited.
		digest, ours = s.digestAndRoot()
	}
	return digest, theirs == ours, l.write(msgRoot, ours[:])
}

// digestAndRoot returns both summaries of this host's oplogs, taken at the same moment.
func (s *syncer) digestAndRoot() ([]oplog.Head, [32]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.logs.replica.Digest(), s.logs.replica.Root()
}

// readRoot reads the peer's root. A busy server sends a [Refusal] instead, which is returned as the error.
func readRoot(l *link) (root [32]byte, err error) {
	kind, body, err := l.read(1+maxRefusal, msgRoot, msgReady)
	if err == nil && kind == msgReady {
		err = responseError(body)
	}
	if err != nil {
		return root, err
	}
	if len(body) != len(root) {
		return root, wire.ErrShort
	}
	return [32]byte(body), nil
}

// errBusy means that a sync with the same host is in progress, or too many with other hosts.
var errBusy = errors.New("other oplog syncs are in progress")

// refuseBusy tells the client to retry later.
func (s *syncer) refuseBusy(l *link) error {
	s.counters.add(l.purpose.String() + "_refused_busy")
	v := &Refusal{RefusedBusy, "busy with other oplog syncs"}
	return errors.Join(v, l.write(msgReady, v.encode()))
}

// inOrder runs a and then b if aFirst is set, and otherwise b and then a. It stops at the first error.
func inOrder(aFirst bool, a, b func() error) error {
	if !aFirst {
		a, b = b, a
	}
	if err := a(); err != nil {
		return err
	}
	return b()
}

// sendMissing sends the entries that a peer with the digest theirs lacks, in batches, and then msgDone.
func (s *syncer) sendMissing(l *link, theirs []oplog.Head) error {
	s.mu.Lock()
	logs := s.logs.replica.EntriesToSend(theirs, l.id)
	s.mu.Unlock()

	// Entries never change, so they are sent without the lock.
	var batch []byte
	for _, entries := range logs {
		for _, e := range entries {
			batch = oplog.AppendEntries(batch, e)
			if len(batch) >= chunkBytes {
				if err := l.write(msgEntries, batch); err != nil {
					return err
				}
				batch = batch[:0]
			}
		}
	}

	if len(batch) > 0 {
		if err := l.write(msgEntries, batch); err != nil {
			return err
		}
	}
	return l.write(msgDone, nil)
}

// readEntries is the receiving half of a sync. It merges the oplog entries that the peer sends, until msgDone. req says
// which ones this host lacks. It returns the new entries for forwarding, or nil if there are more than flushMax, the
// size of one batch of gossip.
func (s *syncer) readEntries(l *link, req *oplog.Request) (newEntries []oplog.Entry, err error) {
	var departures []oplog.Entry
	defer s.logs.finishRequest(req)

	for {
		t, b, err := l.read(1+maxChunk, msgEntries, msgDone)
		if err != nil {
			return nil, err
		}
		if t == msgDone {
			s.logs.settleSync(req, departures)
			if len(newEntries) > flushMax {
				return nil, nil
			}
			return newEntries, nil
		}

		entries, err := oplog.SplitEntries(b)
		if err != nil {
			s.rejectAndPenalize(l.id, reasonMalformed, err)
			return nil, err
		}

		// A peer that sends too much that was not requested ends the sync, but only after this batch has been merged.
		floodErr := req.Receive(entries)
		// A departure is the entry with which a host leaves for good. It counts even if the entries before it never
		// come, which is known only at the end. So collect departures for settleSync.
		for _, e := range entries {
			if e.Kind == oplog.KindDepart && len(departures) < oplog.MaxAuthors {
				departures = append(departures, e)
			}
		}

		fresh, invalid := s.logs.merge(entries, oplog.Origin{Source: oplog.FromSync, Peer: l.id, Request: req})
		if invalid != nil {
			return nil, fmt.Errorf("merge entries: %w", invalid)
		}
		if floodErr != nil {
			s.rejectAndPenalize(l.id, reasonFlood, floodErr)
			return nil, floodErr
		}

		// Apply backpressure, so that entries cannot pile up in memory faster than the disk takes them.
		s.disk.flushIfLong()
		// Stop collecting once there are too many to forward.
		if len(newEntries) <= flushMax {
			newEntries = append(newEntries, fresh...)
		}
	}
}

func (s *syncer) trySync(ctx context.Context, id peer.ID) {
	if err := s.syncWith(ctx, id); err != nil && ctx.Err() == nil {
		s.counters.add("sync_failed")
		s.log.Debug("oplog sync failed", "peer", id, "err", err)
	}
}

// syncWith syncs oplogs with a host through the tunnel. On success, the peer has everything this host had.
func (s *syncer) syncWith(ctx context.Context, id peer.ID) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("sync with %v: %w", id, err)
		}
	}()

	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	// A sync is served only inside the tunnel, at the host's control address.
	l, err := s.sessions.openLink(ctx, purposeSync, id, s.members.tunnelJoinAddr(id))
	if err != nil {
		return err
	}
	defer l.close()

	// Unlike a join, a plain sync has no step after the server's confirmation.
	if _, err := s.runClientSync(ctx, l, linkTimeout, func() error { return nil }); err != nil {
		return err
	}
	s.counters.add("syncs")
	return nil
}

// runClientSync runs the client side of a sync, and returns the new entries that are worth forwarding. The server
// confirms within confirmTimeout; for a join, after creating its side of the tunnel. runClientSync then calls finish,
// while it still holds its slot.
func (s *syncer) runClientSync(
	ctx context.Context,
	l *link,
	confirmTimeout time.Duration,
	finish func() error,
) ([]oplog.Entry, error) {
	// A host runs only a few syncs at a time, and only one with each peer, so wait for a slot.
	syncTurn := s.schedule.newTurn(l, asClient)
	if !syncTurn.begin(ctx, turnWait) {
		return nil, errBusy
	}
	defer syncTurn.end()

	newEntries, err := s.syncLogs(ctx, l, syncTurn)
	if err != nil {
		return nil, err
	}

	// msgReady says that the server has merged this host's entries, or why it has failed.
	l.extendDeadline(confirmTimeout)
	_, b, err := readMsg(l.sess, 1+maxRefusal, msgReady)
	if err == nil {
		err = responseError(b)
	}
	if err != nil {
		return nil, err
	}
	return newEntries, finish()
}

// responseError decodes a response, and returns it as an error if it is a refusal.
func responseError(b []byte) error {
	v, err := parseRefusal(b)
	if err == nil && v.Code != Accepted {
		return &v
	}
	return err
}
