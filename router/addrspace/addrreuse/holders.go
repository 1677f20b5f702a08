// Package addrreuse tracks which workload has each mesh address, so that an address carries nothing over to its next
// holder.
//
// Each host publishes the holders of its addresses in its oplog. A record counts only while its author owns the
// address. Two things follow from the records:
//
//   - When an address loses its holder, every host ends its flows (flows.go). Its own host does so before the next
//     holder can send or receive.
//   - NetworkPolicy selects a pod by its UID, at the addresses that its own attachment has (pods.go).
//
// Only evidence ends a holder: the deletion of its record, another holder's record, or another owner of the address. A
// host that is silent, or an oplog that merely lacks the record, ends nothing. So restarts, upgrades and partitions
// leave live connections alone. Hosts on earlier releases publish no records.
//
// Reconciliation calls all methods but [Registry.Run], and never concurrently. Run ends the flows in the background.
package addrreuse

import (
	"log/slog"
	"net/netip"

	"weft/host"
	"weft/internal/dualstack"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
	"weft/router/replicated"
)

var kind = replicated.Kind[payload.Holder]{
	ID:      oplog.KindHolder,
	Name:    "address holders",
	Encode:  payload.EncodeHolder,
	Parse:   payload.ParseHolder,
	Compare: payload.Holder.Compare,
}

// Kernel is the part of [host.Host] that ends flows.
type Kernel interface {
	EndReleasedFlows(host.Released) error
	TracksRemote(netip.Addr) bool
}

// Options are the dependencies of a Registry.
type Options struct {
	Self   peer.ID
	IPv6   dualstack.Range
	Kernel Kernel
	Log    *slog.Logger
	Local  func() []payload.Holder // returns the holders on this host
}

// Inputs is the state of the mesh at one reconciliation.
type Inputs struct {
	State  *mesh.State
	Ring   *ipam.Ring             // nil while it is not known
	Claims map[netip.Addr]peer.ID // the owners of addresses outside the range
}

// ownerOf returns the host that may use an address, or the zero ID.
func (in Inputs) ownerOf(a netip.Addr) peer.ID {
	if in.Ring.Whole().Contains(a) {
		return peer.ID(in.Ring.Owner(a))
	}
	return in.Claims[a]
}

// Registry follows the holders on all hosts.
type Registry struct {
	opts         Options
	inputs       Inputs
	hostLogs     map[peer.ID]*hostLog
	localHolders map[netip.Addr]payload.Holder
	holderOf     map[netip.Addr]record // the last holder that counted, on any host
	// queuedRecords are other hosts' records that have not taken effect yet. Each waits until its author is known to
	// own the address, because the grant may arrive later, and until no local workload has that address.
	queuedRecords map[recordKey]bool

	version        int // increases when anything changes that Resolve depends on
	lastResolution resolution
	flows          flowQueue
}

// hostLog is what has been read of another host's oplog.
type hostLog struct {
	cursor  replicated.Cursor
	holders map[netip.Addr]payload.Holder
}

// record is a holder, and the host that has announced it.
type record struct {
	host peer.ID
	payload.Holder
}

type recordKey struct {
	host peer.ID
	addr netip.Addr
}

// New registers the oplog entries. The first Update must precede all contact with other hosts, so that it can tell
// what has changed while the router was down.
func New(entries *replicated.Registry, o Options) *Registry {
	replicated.Register(entries, kind, o.Local)
	return &Registry{
		opts:          o,
		hostLogs:      map[peer.ID]*hostLog{},
		holderOf:      map[netip.Addr]record{},
		queuedRecords: map[recordKey]bool{},
		flows:         flowQueue{wake: make(chan struct{}, 1)},
	}
}

// Update works out which workload holds each mesh address now. If an address has lost its holder, Update queues its
// connections (flows) for deletion. Each reconciliation calls it.
//
// Other hosts announce their holders by records in their oplogs. Update reads only the new records, and revisits the
// old ones only if the ring of address owners has changed.
func (r *Registry) Update(in Inputs) {
	// The queue's lock also covers the holders, because Run reads them while it ends flows.
	r.flows.mu.Lock()
	defer r.flows.mu.Unlock()

	old := r.inputs
	r.inputs = in
	if in.Ring != old.Ring {
		r.applyRingChangeLocked(old.Ring)
	}
	r.readLocalLocked()
	if in.State != old.State {
		r.readLogsLocked()
	}

	// The steps above only queue other hosts' records. Decide now what becomes of each.
	for k := range r.queuedRecords {
		holder, stillInLog := r.hostLogs[k.host].lookUpHolder(k.addr)
		_, heldHere := r.localHolders[k.addr]
		switch {
		case !stillInLog: // its author has withdrawn it
			delete(r.queuedRecords, k)
		case heldHere || in.ownerOf(k.addr) != k.host:
			// It stays queued until its author owns the address, and no local workload has that.
		default:
			delete(r.queuedRecords, k)
			r.setHolderLocked(record{k.host, holder})
		}
	}
}

func (l *hostLog) lookUpHolder(a netip.Addr) (h payload.Holder, listed bool) {
	if l != nil {
		h, listed = l.holders[a]
	}
	return h, listed
}

// applyRingChangeLocked ends the holders whose addresses another host has taken over, and queues the space that this
// host has gained.
func (r *Registry) applyRingChangeLocked(old *ipam.Ring) {
	r.version++
	for a, was := range r.holderOf {
		if was.host != r.opts.Self && r.ownedByAnother(a, was.host) {
			r.releaseLocked(a)
			// The record counts again if its author regains the address.
			r.queuedRecords[recordKey{was.host, a}] = true
		}
	}

	self := ipam.HostID(r.opts.Self)
	r.flows.queueGainedLocked(old.Owned(self), r.inputs.Ring.Owned(self))
}

func (r *Registry) ownedByAnother(a netip.Addr, than peer.ID) bool {
	owner := r.inputs.ownerOf(a)
	return owner != peer.ID{} && owner != than
}

// readLocalLocked brings localHolders, the workloads of this host by address, up to date, and releases the addresses
// that they have given up. It asks Options.Local, because the records in this host's own oplog may lag.
func (r *Registry) readLocalLocked() {
	previous := r.localHolders
	r.localHolders = make(map[netip.Addr]payload.Holder, len(previous))
	for _, h := range r.opts.Local() {
		// A workload whose address was taken over by another host does not hold it.
		if r.ownedByAnother(h.Addr, r.opts.Self) {
			continue
		}

		r.localHolders[h.Addr] = h
		old, had := previous[h.Addr]
		r.setHolderLocked(record{r.opts.Self, h})
		// A new workload must not inherit the connections of the address's last holder. If those are still queued for
		// deletion, markReusedLocked has them deleted before the firewall admits the workload. At the first call,
		// previous is nil and no workload is new: they all ran before the router started.
		if previous != nil && (!had || old.ID != h.ID) {
			r.flows.markReusedLocked(h.Addr)
		}
	}

	// The remaining addresses have lost their local holders.
	for a := range previous {
		if _, still := r.localHolders[a]; !still {
			r.releaseLocked(a)
		}
	}
}

// readLogsLocked reads the new entries of the other hosts. The records that a downgraded host has left do not count.
func (r *Registry) readLogsLocked() {
	st := r.inputs.State
	for id := range r.hostLogs {
		if h, _ := st.Host(id); st.Logs[id] == nil || !h.Record.Has(mesh.FeatureHolders) {
			delete(r.hostLogs, id)
			r.version++
		}
	}

	for _, h := range st.Hosts {
		if h.ID != r.opts.Self && h.Record.Has(mesh.FeatureHolders) && st.Logs[h.ID] != nil {
			r.readLogLocked(h.ID, st.Logs[h.ID])
		}
	}
}

// readLogLocked reads the entries that the host id has added to its oplog since the last call. Each sets or deletes a
// record, which says that a workload there holds an address.
//
// known.holders mirrors what that host claims, and r.holderOf has the claims that this host has accepted. So a new
// record is only queued, for Update to check that its author owns the address. A deletion releases the address, which
// ends its connections. Each change increments r.version, which invalidates the cache of Resolve.
func (r *Registry) readLogLocked(id peer.ID, log []oplog.Entry) {
	known := r.hostLogs[id]
	if known == nil {
		known = new(hostLog)
		r.hostLogs[id] = known
	}

	// The cursor restarts at the first call, and when the host has rewritten its oplog. A record that is missing from
	// the new one releases nothing, because its workload may still run.
	entries, restarted := known.cursor.Advance(log)
	if restarted {
		known.holders = map[netip.Addr]payload.Holder{}
		r.version++
	}

	var deleted []payload.Holder
	for _, e := range entries {
		if e.Kind != kind.ID { // not a record of a holder
			continue
		}
		switch op, h, err := kind.Parse(e.Payload); {
		case err != nil: // skipped: it is in a newer format, or malformed and reported elsewhere
		case op == payload.Set:
			known.holders[h.Addr] = h
			r.queuedRecords[recordKey{id, h.Addr}] = true
			r.version++
		// Any other op is a deletion. It counts only if it names the address's current record.
		case known.holders[h.Addr] == h:
			delete(known.holders, h.Addr)
			deleted = append(deleted, h)
			r.version++
		}
	}

	// Release an address only now, and only if no later entry has set it again. After a restart of the cursor, an old
	// deletion would otherwise end the flows of a workload that still has the address.
	for _, h := range deleted {
		if _, setAgain := known.holders[h.Addr]; !setAgain && r.holderOf[h.Addr] == (record{id, h}) {
			r.releaseLocked(h.Addr)
		}
	}
}

// setHolderLocked records the holder of an address. If another workload had it, the flows of that one are ended.
func (r *Registry) setHolderLocked(current record) {
	previous, had := r.holderOf[current.Addr]
	if previous == current {
		return
	}

	if had && previous.ID != current.ID {
		r.releaseLocked(current.Addr)
	}
	r.holderOf[current.Addr] = current
	r.version++
}

// releaseLocked forgets the holder of an address, and queues the end of its flows.
func (r *Registry) releaseLocked(a netip.Addr) {
	r.flows.queueReleasedLocked(a, r.holderOf[a].host == r.opts.Self)
	delete(r.holderOf, a)
	r.version++
}
