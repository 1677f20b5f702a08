package addrreuse

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/host"
	"weft/internal/prefixes"
	"weft/internal/wait"
)

// flowQueue is the queue of addresses whose flows are still to be ended. Listing the conntrack table takes
// milliseconds, so that happens soon after a release, and a container's start waits for it only if it reuses the
// address before then.
type flowQueue struct {
	wake     chan struct{} // capacity 1
	endingMu sync.Mutex    // held while the kernel ends flows; guards lastErr

	lastErr string

	// mu guards the fields below. Registry.holderOf and Registry.localHolders change only while it is held.
	mu             sync.Mutex
	remoteReleased []netip.Addr // released by other hosts; the firewall may still admit their holders
	due            addrBatch
	inProgress     addrBatch // what the kernel is ending
	mustEndNow     bool      // a new local holder has an address whose flows have not ended yet
}

// addrBatch is a set of addresses whose flows are to be ended.
type addrBatch struct {
	local, remote map[netip.Addr]bool // by the host that released them
	// gained are parts of the range whose history is unknown: this host's at startup, and then each new one. They
	// count except for the addresses in use.
	gained []netip.Prefix
}

func (b addrBatch) isEmpty() bool { return len(b.local)+len(b.remote)+len(b.gained) == 0 }

func (b addrBatch) contains(a netip.Addr) bool {
	return b.local[a] || b.remote[a] || prefixes.AnyContains(b.gained, a)
}

// soleAddr returns the address of a batch that has exactly one, and otherwise the zero value.
func (b addrBatch) soleAddr() netip.Addr {
	if len(b.gained) > 0 || len(b.local)+len(b.remote) != 1 {
		return netip.Addr{}
	}
	return slices.AppendSeq(slices.Collect(maps.Keys(b.local)), maps.Keys(b.remote))[0]
}

func addToSet(set *map[netip.Addr]bool, a netip.Addr) {
	if *set == nil {
		*set = map[netip.Addr]bool{}
	}
	(*set)[a] = true
}

// queueReleasedLocked queues an address that has lost its holder. One of another host waits for AfterFirewall.
func (f *flowQueue) queueReleasedLocked(a netip.Addr, local bool) {
	if local {
		addToSet(&f.due.local, a)
	} else {
		f.remoteReleased = append(f.remoteReleased, a)
	}
}

// queueGainedLocked queues the blocks that this host's part of the range has gained.
func (f *flowQueue) queueGainedLocked(was, is []netip.Prefix) {
	for _, p := range is {
		if !slices.ContainsFunc(was, func(old netip.Prefix) bool { return prefixes.Contains(old, p) }) {
			f.due.gained = append(f.due.gained, p)
		}
	}
}

// markReusedLocked records that an address has a new local holder, which the firewall does not admit yet. If its former
// flows are still to be ended, BeforeFirewall does that.
func (f *flowQueue) markReusedLocked(a netip.Addr) {
	releasedRemotely := slices.Contains(f.remoteReleased, a)
	if f.due.contains(a) || f.inProgress.contains(a) || releasedRemotely {
		addToSet(&f.due.local, a)
		delete(f.due.remote, a)
		f.remoteReleased = slices.DeleteFunc(f.remoteReleased, func(b netip.Addr) bool { return a == b })
		f.mustEndNow = true
	}
}

// BeforeFirewall returns once no new local holder can inherit a flow. Call it between Update and changing the firewall.
func (r *Registry) BeforeFirewall() {
	r.flows.mu.Lock()
	urgent := r.flows.mustEndNow
	r.flows.mustEndNow = false
	r.flows.mu.Unlock()

	if urgent {
		r.endFlows()
	}
}

// AfterFirewall has Run end the remaining flows, now that the rules for their former holders cannot admit them again.
// Unless mayHaveFlows is set, the addresses stay queued until a later call, or until one of them is reused.
func (r *Registry) AfterFirewall(mayHaveFlows bool) {
	queue := &r.flows
	queue.mu.Lock()
	defer queue.mu.Unlock()

	// Addresses of other hosts matter only if this host's conntrack may have flows for them.
	for _, a := range queue.remoteReleased {
		if r.opts.Kernel.TracksRemote(a) {
			addToSet(&queue.due.remote, a)
		}
	}
	queue.remoteReleased = nil

	if mayHaveFlows && !queue.due.isEmpty() {
		wait.Signal(queue.wake)
	}
}

// After ending flows, Run pauses for pauseFactor times as long as that took, but at most for maxPause. That bounds its
// CPU time in a busy mesh, and stays well below the time for which a released address is held.
const (
	pauseFactor = 20
	maxPause    = 5 * time.Second
)

// Run ends the flows of released addresses until ctx is canceled.
func (r *Registry) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-r.flows.wake:
		}

		began := time.Now()
		r.endFlows()
		_ = wait.Sleep(ctx, min(pauseFactor*time.Since(began), maxPause)) // the select notices when ctx is done
	}
}

// endFlows deletes the conntrack entries (flows) of the queued addresses, so that the next workload to get one of them
// inherits no connection. It does not retry after an error, because by then the flows may be that workload's.
//
// The queue has the addresses that were released on this host (local) or on another (remote). It also has the blocks
// that this host has gained, in which any address may have been in use before.
func (r *Registry) endFlows() {
	queue := &r.flows
	// Run and BeforeFirewall both call this. endingMu makes one wait for the other, while mu only guards the data.
	queue.endingMu.Lock()
	defer queue.endingMu.Unlock()

	// Take the whole queue, but keep it visible, so that markReusedLocked notices a reuse while the kernel is at work.
	queue.mu.Lock()
	due := queue.due
	queue.due, queue.inProgress = addrBatch{}, due
	inUse := r.localHolders // Update replaces this map and never modifies it later, so it is safe without the lock
	queue.mu.Unlock()
	if due.isEmpty() {
		return
	}

	// In a gained block, the addresses that local workloads use keep their flows.
	isDue := func(a netip.Addr) bool {
		_, used := inUse[a]
		gainedFree := !used && prefixes.AnyContains(due.gained, a)
		return due.local[a] || due.remote[a] || gainedFree
	}
	err := r.opts.Kernel.EndReleasedFlows(host.Released{
		Has:    isDue,
		Only:   due.soleAddr(),    // lets the kernel skip all other entries
		Reused: r.hasRemoteHolder, // a new holder on another host may have connections already
		IPv6:   r.opts.IPv6,
	})

	queue.mu.Lock()
	queue.inProgress = addrBatch{}
	queue.mu.Unlock()

	// Log an error only if it differs from the last one.
	if err != nil && err.Error() != queue.lastErr {
		queue.lastErr = err.Error()
		r.opts.Log.Warn("cannot end the flows of released addresses; their next holders may inherit them", "err", err)
	}
}

// hasRemoteHolder reports whether a workload on another host has an address now. Only such a new holder can have flows
// already. A local one is admitted only after the old flows have ended.
func (r *Registry) hasRemoteHolder(a netip.Addr) bool {
	r.flows.mu.Lock()
	defer r.flows.mu.Unlock()
	holder, held := r.holderOf[a]
	return held && holder.host != r.opts.Self
}
