package mesh

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"weft/internal/overload"
	"weft/internal/wait"
	"weft/peer"
)

const (
	// maxHostDials limits concurrent dials of known hosts. It is high enough that dead hosts do not delay the rest.
	maxHostDials = 320
	// redialTick is how often one random host that is not in gossip is dialled through the tunnel.
	redialTick = time.Second
	// redialInterval is how often each host that is not in gossip is dialled at its join port.
	redialInterval = 5 * time.Second
	// tunnelTryTimeout limits one attempt through a tunnel that may be dead, such as a gossip join.
	tunnelTryTimeout = 4 * time.Second

	// listFetchAfter is how long a host with a new record may be missing from gossip before this host fetches a peer's
	// member list.
	listFetchAfter = 3 * time.Second
	// how often it fetches one if Discovery is off and a host is missing
	listFetchInterval = 15 * time.Second
	// listFetchSlots is the room for such fetches beside the dials of targets. There is about one a second, and each
	// lasts up to tunnelTryTimeout.
	listFetchSlots = 8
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
	listFetchedAt time.Time // when pickListSource last decided to fetch a peer's member list
}

// run keeps this host connected until ctx is cancelled. It dials the targets, which are the addresses that the operator
// or a token has given, and the known hosts that are missing from gossip. The latter heals partitions: memberlist does
// not redial hosts that it has lost.
func (d *dialler) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	tick := wait.Every(ctx, redialTick)

	// Each kind of dial has its own limit, so that slow dials of one kind cannot hold up the others.
	startTarget := newStarter(&wg, maxTargets+listFetchSlots)
	startViaTunnel := newStarter(&wg, maxJoins)
	startHost := newStarter(&wg, maxHostDials)

	for {
		d.dialTargets(ctx, startTarget)
		d.dialHosts(ctx, startHost)
		// A host may be missing from gossip only because its announcement was lost. Joining a peer's gossip again
		// fetches that peer's member list, which repairs this.
		if id, ok := d.pickListSource(time.Now()); ok {
			startTarget(func() {
				ctx, cancel := d.members.withTimeout(ctx, tunnelTryTimeout, id)
				defer cancel()
				_ = d.gossip.join(ctx, id)
			})
		}

		select {
		case <-ctx.Done():
			return
		case <-d.wake:
		case <-tick:
			d.onTick(ctx, startViaTunnel)
		}
	}
}

// onTick does the work that is due once per redialTick, however often run is woken.
func (d *dialler) onTick(ctx context.Context, start starter) {
	// dialHosts gets a new allowance of dials.
	d.joins.sessions.dialWindow.startInterval()

	// Update where hosts are dialled. Add the addresses at which their tunnels were last heard. Mostly skip the
	// private addresses of hosts that are down, because some providers lock a server that keeps sending to those.
	d.members.recordHeardAddrs(time.Now())
	d.members.updateWithheld(time.Now())

	// A host that gossip has lost may still have a working tunnel.
	if id, ok := d.pickLostHost(); ok {
		start(func() { d.rejoin(ctx, id, d.members.tunnelJoinAddr(id)) })
	}
}

// dialHosts dials the join ports of hosts that are missing from gossip and due for a retry. Hosts that have announced
// their shutdown come last.
func (d *dialler) dialHosts(ctx context.Context, start starter) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, id := range d.dueHostsLocked(now) {
		// A join costs work in proportion to the size of the mesh, so only a few start per tick.
		if !d.joins.sessions.dialWindow.takeDial() {
			return
		}

		h := d.members.hosts[id]
		// Private addresses of a host that is down may be withheld, which means that most dials skip them.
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

		// The delay grows with the mesh and with this host's load, so that the hosts do not all dial at once.
		delay := dialDelay(len(d.members.gossipNodes)) + d.members.overloadDelayLocked(overload.Redial)
		h.nextDial = now.Add(redialInterval + delay)
		// A host that has announced its stop dials its peers when it restarts, so it is dialled rarely: only in case it
		// cannot find this host then. An announcement that was loaded from disk may be long out of date, so it does not
		// count.
		if h.stopped && !h.fromDisk {
			h.nextDial = now.Add(backoffMax)
		}
	}
}

// dueHostsLocked returns the hosts to dial now, in random order, stopped ones last.
func (d *dialler) dueHostsLocked(now time.Time) []peer.ID {
	var ids, stopped []peer.ID
	for id, h := range d.members.hosts {
		hasAddress := len(h.rec.Endpoints) > 0 || h.heard.addr.IsValid()
		connecting := h.dialling || d.schedule.isSyncing(id)
		switch {
		case connecting, now.Before(h.nextDial), !hasAddress, !d.shouldDialLocked(id, h):
		case h.stopped:
			stopped = append(stopped, id)
		default:
			ids = append(ids, id)
		}
	}
	return append(ids, stopped...)
}

// shouldDialLocked reports whether to dial a host: it is missing from gossip and may come back. Hosts that are alive
// only by tunnel activity are dialled too, since only their replies show that the tunnel still works.
func (d *dialler) shouldDialLocked(id peer.ID, h *host) bool {
	if d.leaving || h.inGossip {
		return false
	}
	shutOut := h.liveness == Evicted && !d.members.awaitsUpgradeLocked(h.rec)
	departed := h.stopped && d.logs.replica.HasDeparted(id)
	return !shutOut && !departed && !d.opts.IsRemoved(id) && d.mayDialLocked(id)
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

// pickLostHost picks a random host that is missing from gossip, to redial through its tunnel. It is called once per
// redialTick, and picks none while enough joins are running.
func (d *dialler) pickLostHost() (peer.ID, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	// Ticks are skipped at random: so that the whole mesh makes about smallMesh such attempts per second, and so that
	// an overloaded host makes fewer.
	skipForSize := rand.N(max(1, len(d.members.gossipNodes))) >= smallMesh
	skipForLoad := rand.N(redialTick+d.members.overloadDelayLocked(overload.Redial)) >= redialTick
	if d.joins.sessions.dialWindow.isBusy() || skipForSize || skipForLoad {
		return peer.ID{}, false
	}

	// Map iteration supplies the random order.
	for id, h := range d.members.hosts {
		// A stop that is known only from disk may be long over.
		stopped := h.stopped && !h.fromDisk
		if !stopped && d.shouldDialLocked(id, h) && !d.schedule.isSyncing(id) {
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
	if h := d.members.hosts[id]; h != nil && !h.inGossip && !h.stopped {
		h.gossipsToUs = true
		wait.Signal(d.wake)
	}
}

// pickListSource picks a host whose gossip to rejoin in order to fetch its member list, if one is needed. Gossip
// announces a new host only a few times and periodic push/pull is disabled, so a host that misses the announcement
// would otherwise know it only by its oplog.
func (d *dialler) pickListSource(now time.Time) (peer.ID, bool) {
	source, due := d.takeListFetch(now)
	if !due || !source.IsZero() {
		return source, due
	}

	if ids := d.members.randomLiveHosts(1); len(ids) > 0 {
		return ids[0], true
	}
	return peer.ID{}, false
}

// takeListFetch decides whether to fetch a peer's list of gossip members now. That helps if a known host is missing
// from gossip here, because its announcement may have been lost. A missing host causes a fetch in three cases:
//
//   - It sends gossip to this host, so it is up. It is then returned as the source to ask.
//   - Its new record arrived a while ago, so it should have appeared by now. Any source will do.
//   - Discovery is off, so it may never be dialled. The list is then fetched periodically, from any source.
//
// If a fetch is due, it is counted as made.
func (d *dialler) takeListFetch(now time.Time) (source peer.ID, due bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	// This is added to the waits of the first two cases while this host is overloaded.
	overloadDelay := d.members.overloadDelayLocked(overload.Seek)
	sinceLastFetch := now.Sub(d.listFetchedAt)

	for id, h := range d.members.hosts {
		if h.inGossip || h.stopped {
			continue
		}

		// The first case. It is about this one missing host, so newRecordAt of the others stays. It applies at most
		// once per tick, and not while this host is stopping.
		if h.gossipsToUs && sinceLastFetch >= redialTick+overloadDelay && !d.leaving {
			h.gossipsToUs, d.listFetchedAt = false, now
			return id, true
		}

		overdue := !h.newRecordAt.IsZero() && now.Sub(h.newRecordAt) >= listFetchAfter+overloadDelay
		periodic := !d.opts.Discovery && sinceLastFetch >= listFetchInterval
		due = due || overdue || periodic
	}

	// One list covers all missing hosts, so none of them is overdue any more.
	if due {
		d.listFetchedAt = now
		for _, h := range d.members.hosts {
			h.newRecordAt = time.Time{}
		}
	}
	return peer.ID{}, due
}

// recordCloneRefusal remembers that this host was refused as a clone, until a join succeeds in either direction.
func (d *dialler) recordCloneRefusal(err error) {
	switch {
	case err == nil:
		d.members.setCloneNotice("")
	case reasonOf(err) == Clone:
		d.members.setCloneNotice(err.Error())
	}
}

// rejoin reconnects to a known host. Failures are routine, so only refusals that need an operator raise a notice.
func (d *dialler) rejoin(ctx context.Context, id peer.ID, addrs ...netip.AddrPort) {
	err := d.joins.joinKnown(ctx, id, addrs...)
	d.recordCloneRefusal(err)
	if err == nil || ctx.Err() != nil {
		return
	}

	d.counters.add("redial_failed")
	d.log.Debug("redial", "peer", id, "err", err)

	switch refusalCodeOf(err) {
	case RefusedClone, RefusedGenesis, RefusedEvicted:
		d.mu.Lock()
		name := d.members.displayNameLocked(id)
		d.mu.Unlock()
		d.reportJoinFailure("host "+id.String(), fmt.Sprintf("host %s: %v", name, err), err)
	}
}

// reportJoinFailure sets the notice for a failed join. If a member has refused this host as evicted or cloned, the
// notice gets its own code, from which the router concludes that the other hosts are not at fault.
func (d *dialler) reportJoinFailure(cause, text string, err error) {
	code := refusalCodeOf(err)
	_, isLocal := errors.AsType[*localRefusal](err)
	excluded := !isLocal && (code == RefusedEvicted || code == RefusedClone)

	if !excluded {
		d.setNotice(cause, text)
	} else {
		d.mu.Lock()
		d.unlockAndNotifyIf(d.notices.put(cause, Notice{Code: NoticeRefusedByMember, Message: text}, time.Now()))
	}
	d.tieToEviction(cause, err)
}
