package mesh

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/internal/overload"
	"weft/internal/wait"
	"weft/peer"
)

const (
	// maxHostDials limits concurrent dials of known hosts. It is high enough that dead hosts do not delay the
	// rest.
	maxHostDials = 320
	// how often one random host that is not in gossip is dialled through the tunnel
	redialTick = time.Second
	// how often each host that is not in gossip is dialled at its join port
	redialInterval = 5 * time.Second
	// tunnelTryTimeout limits one attempt through a tunnel that may be dead, such as a gossip join.
	tunnelTryTimeout = 4 * time.Second

	// listFetchAfter is how long a host with a new record may be missing from gossip before seek fetches a member list.
	listFetchAfter    = 3 * time.Second
	listFetchInterval = 15 * time.Second // how often seek fetches one if Discovery is off and a host is missing
)

// dialler dials targets, and hosts that are not in gossip.
type dialler struct {
	*shared
	members  *members
	logs     *logs
	schedule *schedule
	joins    *joins
	gossip   *gossip
	wake     chan struct{} // wakes run

	targets       map[string]*target
	listFetchedAt time.Time // when seek last decided to fetch a peer's member list
}

// run dials targets, and known hosts missing from gossip, until ctx is cancelled. This heals partitions:
// memberlist does not redial hosts that it has lost.
func (d *dialler) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	tick := time.NewTicker(redialTick)
	defer tick.Stop()

	slots := func(n int) func(work func()) bool {
		busy := make(chan struct{}, n)
		return func(work func()) bool {
			select {
			case busy <- struct{}{}:
			default:
				return false
			}
			wg.Go(func() {
				work()
				<-busy
			})
			return true
		}
	}
	// The extra slots are for seek, which starts about one join a second, each lasting up to tunnelTryTimeout.
	start := slots(maxTargets + 8)
	// pickLostHost finds one host per second.
	startInside := slots(maxJoins)
	startHost := slots(maxHostDials)

	for {
		d.dialTargets(ctx, start)
		d.dialHosts(ctx, startHost)
		if id, ok := d.pickListSource(time.Now()); ok {
			start(func() {
				ctx, cancel := d.members.withTimeout(ctx, tunnelTryTimeout, id)
				defer cancel()
				_ = d.gossip.join(ctx, id)
			})
		}

		select {
		case <-ctx.Done():
			return
		case <-d.wake:
			continue
		case <-tick.C:
		}

		d.joins.sessions.dialWindow.startInterval()
		d.members.recordHeardAddrs(time.Now())
		d.members.updateWithheld(time.Now())
		if id, ok := d.pickLostHost(); ok {
			startInside(func() { d.rejoin(ctx, id, d.members.tunnelJoinAddr(id)) })
		}
	}
}

// dialTargets dials the targets that are due.
func (d *dialler) dialTargets(ctx context.Context, start func(func()) bool) {
	now := time.Now()
	changed := false
	d.mu.Lock()
	defer func() { d.unlockAndNotify(changed) }()
	if d.leaving {
		return
	}

	for _, t := range d.targets {
		if t.dialling {
			continue
		}

		changed = d.presumeSelfLocked(t) || changed
		h := d.members.hosts[t.peer]
		if t.state == TargetEstablished {
			if h != nil && h.liveness == Alive {
				continue
			}
			t.markLost(now)
			changed = true
		} else if h != nil && h.liveness == Alive && t.err != nil &&
			reasonOf(t.err) == Unreachable && t.state == TargetFailed {
			// The host is alive again, so no dial is needed.
			t.recordAttempt(t.peer, nil, now)
			changed = true
			continue
		}

		if now.Before(t.nextDial) {
			continue
		}
		t.dialling = true
		if !start(func() { d.tryTarget(ctx, t) }) {
			t.dialling = false
			return
		}
	}
}

func (d *dialler) tryTarget(ctx context.Context, t *target) {
	var id peer.ID
	own := 0
	resolved, err := resolve(ctx, d.opts.Network, t.addr)

	d.mu.Lock()
	t.resolved = resolved
	addrs := d.takeDialableLocked(t, time.Now())
	// If all addresses are withheld, the last result stands.
	if len(addrs) == 0 && len(resolved) > 0 {
		err = t.err
	}
	d.mu.Unlock()

	if err == nil {
		id, err = d.joins.join(ctx, peer.ID{}, func(id peer.ID) {
			d.mu.Lock()
			t.peer = id
			d.mu.Unlock()
		}, addrs...)
		if err != nil {
			own = d.countOwnAddresses(resolved)
		}
		if own == len(resolved) && reasonOf(err) == Unreachable {
			err = &Refusal{Code: RefusedSelf}
		}
	}
	if ctx.Err() != nil {
		return
	}
	d.recordCloneRefusal(err)

	d.mu.Lock()
	// Refusing an evicted host is what the operator asked for, so it gets no notice.
	refusal, refused := errors.AsType[*evictionError](err)
	evicted := refused && d.members.keyring.HasEvicted(refusal.peer)
	if evicted {
		id = refusal.peer
	}

	old := t.err
	t.recordAttempt(id, err, time.Now())
	t.selfMatch = d.classifySelfLocked(t, own)
	d.presumeSelfLocked(t)

	gone, first := t.removed, t.err != nil && (old == nil || old.Error() != err.Error())
	var text string
	if t.err != nil && !evicted {
		switch reasonOf(err) {
		case Clone, OtherMesh, OtherRange, OtherProto, WrongSecret:
			text = fmt.Sprintf("target %s: %v", t.addr, err)
		}
	}
	details := []any{"target", t.addr, "err", err, "next", t.nextDial}
	if id := d.memberAtLocked(t); !id.IsZero() {
		details = append(details, "peer", id.String())
	}
	d.unlockAndNotify(true)

	if first {
		d.log.Warn("cannot connect to a peer", details...)
	}
	if !gone {
		d.reportJoinFailure("out "+t.addr, text, err)
	}
}

// memberAtLocked returns the member that last answered at a target, or else one that advertises its address, or zero.
func (d *dialler) memberAtLocked(t *target) peer.ID {
	if !t.peer.IsZero() {
		return t.peer
	}
	for id, h := range d.members.hosts {
		if slices.Contains(h.rec.Endpoints, t.firstAddr()) {
			return id
		}
	}
	return peer.ID{}
}

// dialHosts dials the join ports of hosts that are missing from gossip and due for a retry. Hosts that have announced
// their shutdown come last.
func (d *dialler) dialHosts(ctx context.Context, start func(func()) bool) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, id := range d.dueHostsLocked(now) {
		if !d.joins.sessions.dialWindow.takeDial() {
			return
		}

		h := d.members.hosts[id]
		addrs := h.withheld.takeDialable(d.members.dialAddrsLocked(h), now)
		dial := func() {
			d.rejoin(ctx, id, addrs...)
			d.mu.Lock()
			h.dialling = false
			d.mu.Unlock()
		}

		h.dialling = true
		if !start(dial) {
			h.dialling = false
			return
		}

		h.nextDial = now.Add(redialInterval + dialDelay(len(d.members.gossipNodes)) + d.members.overloadDelayLocked(overload.Redial))
		if h.left && !h.fromDisk {
			// A stopped host dials its peers when it restarts, so it is dialled rarely. Dialling is still
			// needed because it cannot find hosts that have moved, or that were down when it started. If this
			// host was down itself, the stop may be long over, and the usual interval applies.
			h.nextDial = now.Add(backoffMax)
		}
	}
}

// dueHostsLocked returns the hosts to dial now, in random order, stopped ones last.
func (d *dialler) dueHostsLocked(now time.Time) []peer.ID {
	var ids, stopped []peer.ID
	for id, h := range d.members.hosts {
		nowhere := len(h.rec.Endpoints) == 0 && !h.heard.addr.IsValid()
		switch {
		case h.dialling || d.schedule.isSyncing(id) || now.Before(h.nextDial) || nowhere || !d.shouldDialLocked(id, h):
		case h.left:
			stopped = append(stopped, id)
		default:
			ids = append(ids, id)
		}
	}
	return append(ids, stopped...)
}

// shouldDialLocked reports whether to dial a host: it is missing from gossip and has not departed. Hosts that are
// alive only by tunnel activity are dialled too, since only their replies show that the tunnel still works.
func (d *dialler) shouldDialLocked(id peer.ID, h *host) bool {
	mayReturn := h.liveness != Evicted || d.members.awaitsUpgradeLocked(h.rec)
	return !d.leaving && !h.inGossip && mayReturn && !(h.left && d.logs.replica.HasDeparted(id)) &&
		!d.opts.IsRemoved(id) && d.mayDialLocked(id)
}

// mayDialLocked reports whether this host dials the given host automatically.
func (d *dialler) mayDialLocked(id peer.ID) bool {
	for _, t := range d.targets {
		if t.peer == id {
			return true
		}
	}
	return d.opts.Discovery
}

// pickLostHost picks a random host that is missing from gossip, to redial through its tunnel.
func (d *dialler) pickLostHost() (peer.ID, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	// The whole mesh makes about smallMesh such attempts per second.
	if d.joins.sessions.dialWindow.isBusy() || rand.N(max(1, len(d.members.gossipNodes))) >= smallMesh ||
		rand.N(redialTick+d.members.overloadDelayLocked(overload.Redial)) >= redialTick {
		return peer.ID{}, false
	}

	// Map iteration supplies the random order.
	for id, h := range d.members.hosts {
		if d.shouldDialLocked(id, h) && (!h.left || h.fromDisk) && !d.schedule.isSyncing(id) {
			return id, true
		}
	}
	return peer.ID{}, false
}

// recordRootSender is called when a host sends its root, which shows that it has this host in its gossip. If the
// reverse is not true, this host joins it, so that the link does not stay one-sided.
func (d *dialler) recordRootSender(id peer.ID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if h := d.members.hosts[id]; h != nil && !h.inGossip && !h.left {
		h.knowsUs = true
		wait.Signal(d.wake)
	}
}

// pickListSource picks a host whose gossip to rejoin in order to discover members: one that sent a datagram but is
// missing from gossip here, or any live host. Gossip announces a new host only a few times and periodic
// push/pull is disabled, so a host that misses the announcement would otherwise know it only by its oplog.
func (d *dialler) pickListSource(now time.Time) (peer.ID, bool) {
	d.mu.Lock()
	want := false
	backoff := d.members.overloadDelayLocked(overload.Seek)
	for id, h := range d.members.hosts {
		switch {
		case h.inGossip || h.left:
			continue
		case h.knowsUs && now.Sub(d.listFetchedAt) >= redialTick+backoff && !d.leaving:
			h.knowsUs, d.listFetchedAt = false, now
			d.mu.Unlock()
			return id, true
		}
		overdue := !h.newRecordAt.IsZero() && now.Sub(h.newRecordAt) >= listFetchAfter+backoff
		periodic := !d.opts.Discovery && now.Sub(d.listFetchedAt) >= listFetchInterval
		want = want || overdue ||
			periodic
	}

	if want {
		d.listFetchedAt = now
		for _, h := range d.members.hosts {
			h.newRecordAt = time.Time{}
		}
	}
	d.mu.Unlock()

	if !want {
		return peer.ID{}, false
	}
	for _, id := range d.members.randomLiveHosts(1) {
		return id, true
	}
	return peer.ID{}, false
}

// recordCloneRefusal remembers that this host was refused as a clone, until a join succeeds in either direction.
func (d *dialler) recordCloneRefusal(err error) {
	text := ""
	switch {
	case err == nil:
	case reasonOf(err) == Clone:
		text = err.Error()
	default:
		return
	}

	d.mu.Lock()
	changed := d.members.cloneNotice != text
	d.members.cloneNotice = text
	d.unlockAndNotify(changed)
}

// rejoin reconnects to a known host. Failures are routine, so only refusals that need an operator raise a notice.
func (d *dialler) rejoin(ctx context.Context, id peer.ID, addrs ...netip.AddrPort) {
	_, err := d.joins.join(ctx, id, nil, addrs...)
	d.recordCloneRefusal(err)
	if err == nil || ctx.Err() != nil {
		return
	}

	d.counters.add("redial_failed")
	d.log.Debug("redial", "peer", id, "err", err)

	r, refused := errors.AsType[*Refusal](err)
	if refused && (r.Code == RefusedClone || r.Code == RefusedFounding || r.Code == RefusedEvicted) {
		d.mu.Lock()
		name := d.members.displayNameLocked(id)
		d.mu.Unlock()
		d.reportJoinFailure("host "+id.String(), fmt.Sprintf("host %s: %v", name, err), err)
	}
}

// reportJoinFailure is shared.setNotice for a failed join. It tells a member's refusal of this host from other failures.
func (d *dialler) reportJoinFailure(cause, text string, err error) {
	r, refused := errors.AsType[*Refusal](err)
	_, here := errors.AsType[*localRefusal](err)
	excluded := refused && !here && (r.Code == RefusedEvicted || r.Code == RefusedClone)

	if text == "" || !excluded {
		d.setNotice(cause, text)
	} else {
		d.mu.Lock()
		d.unlockAndNotify(d.notices.put(cause, Notice{Code: NoticeRefusedByMember, Message: text}, time.Now()))
	}
	d.tieToEviction(cause, err)
}
