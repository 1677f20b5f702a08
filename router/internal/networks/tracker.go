package networks

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"weft/internal/statedb"
	"weft/mesh"
	"weft/peer"
	"weft/router/internal/directory"
	"weft/router/internal/replicated"
	"weft/router/payload"
)

// bucket holds each record of the history as JSON under the key "SUBNET NAME".
const bucket = "networkhistory"

// Options are the dependencies of a Tracker.
type Options struct {
	Self  peer.ID
	File  statedb.Store
	Log   *slog.Logger
	State func() *mesh.State
	// Members returns the other hosts that may still run containers. While the router is starting, it also returns
	// those that have left, and known is false.
	Members func() (hosts []mesh.Host, known bool)
	// InUse returns Snapshot.InUse, which travels among the DNS records. It must take no lock.
	InUse func() []netip.Prefix
	// InUseOn returns the sorted part of InUse that one host announces.
	InUseOn func(peer.ID) []netip.Prefix
	// Local returns this host's Docker networks whose name and subnet are known.
	Local func() []payload.Network
	// LocalSubnets returns where all its Docker networks allocate, and the names of those that have no subnet yet.
	LocalSubnets func() (subnets []netip.Prefix, unassigned []string)
	// LocalPools returns the pools of its Docker networks, including removed ones whose subnet stays in use.
	LocalPools func() []payload.Pool
	// Addresses returns this host's addresses.
	Addresses func() []Address
	// Checks reports whether a host advertises mesh.FeatureNameCheck.
	Checks func(mesh.Host) bool
	// Stale reports whether this host's state may have been restored from the past, and no peer has updated it yet.
	Stale func() bool
	// Retained returns the subnets of InUse that only removed hosts announce, by host.
	Retained func() map[peer.ID][]netip.Prefix
	// Space describes the mesh's addresses. The Tracker sets InUse, Reachable and Reserved.
	Space func() Space
	// Owned returns the parts of the range that a host owns.
	Owned func(peer.ID) []netip.Prefix
	// Responds reports whether a host answers now, and may block for seconds. If nil, all hosts that are alive do.
	Responds func(peer.ID) bool
	// Call sends an RPC to a host, which may be this one. The timeout grows with the RTT to it.
	Call func(timeout time.Duration, to peer.ID, method string, body []byte) ([]byte, error)
}

// Tracker announces this host's networks and follows those of the mesh. It is safe for concurrent use.
type Tracker struct {
	o       Options
	set     *replicated.Set[payload.Network]
	current atomic.Pointer[state]
	poolSet *replicated.Set[payload.Pool]
	pools   atomic.Pointer[[]payload.Pool]

	useSet      *replicated.Set[payload.Network]
	occupiedSet *replicated.Set[payload.Pool]

	pending pendingSubnets // locked after mu

	mu           sync.Mutex // serializes update; guards the fields below
	stored       history
	storedByAddr map[netip.Prefix]payload.Network
	occupied     map[payload.Pool]time.Time // when each last had an address
	storeErr     string                     // the last failure to store, so that it is logged once
}

// state is the immutable result of an update.
type state struct {
	verdict
	refusals refusals
	uses     []payload.Network // the entries of useKind
	history  history
	reserved []payload.Network
	subnets  Snapshot // without InUse
}

func newState(h history, v verdict) *state {
	s := &state{verdict: v, history: h, reserved: h.matching(func(n payload.Network) bool { return n.Assigned })}
	s.subnets.Reserved = h.spare()
	for _, n := range s.reserved {
		s.subnets.Reserved = append(s.subnets.Reserved, n.Subnet)
	}
	return s
}

// NewTracker loads the history, and registers the oplog entries that announce networks.
func NewTracker(entries *replicated.Registry, o Options) (*Tracker, error) {
	ignore := func(text string, _ error) error {
		o.Log.Warn("ignoring a corrupt record of a network in the state file", "name", text)
		return nil
	}
	stored, err := statedb.LoadJSON[record](o.File, bucket, ignore)
	if err != nil {
		return nil, fmt.Errorf("load the history of networks: %w", err)
	}

	t := &Tracker{
		o:        o,
		stored:   history{},
		occupied: map[payload.Pool]time.Time{},
		pending:  pendingSubnets{byName: map[string]pendingSubnet{}},
	}
	for text, r := range stored {
		subnet, name, _ := strings.Cut(text, " ")
		p, _ := netip.ParsePrefix(subnet) // an invalid one fails Valid
		if !(payload.Network{Name: name, Subnet: p}).Valid() || !p.Addr().Is4() {
			_ = ignore(text, nil)
			continue
		}
		t.stored[key{name, p}] = r
	}

	last, err := loadVerdict(o.File, t.stored, ignore)
	if err != nil {
		return nil, err
	}
	t.storedByAddr = last.networkByAddr
	t.current.Store(newState(t.stored, last))

	t.pools.Store(new([]payload.Pool))
	t.poolSet = replicated.Register(entries, poolKind, t.updatePools)
	t.set = replicated.Register(entries, Kind, t.update)
	t.useSet = replicated.Register(entries, useKind, func() []payload.Network { return t.current.Load().uses })
	t.occupiedSet = replicated.Register(entries, occupiedKind, t.updateOccupied)
	return t, nil
}

// Snapshot returns the mesh's subnets. InUse is current, and the rest is as of the last reconciliation. It takes no
// lock, so the allocator may call it while it holds its own.
func (t *Tracker) Snapshot() Snapshot {
	s := t.current.Load().subnets
	s.InUse, s.Pools = t.o.InUse(), *t.pools.Load()
	return s
}

func (t *Tracker) space() Space {
	s := t.o.Space()
	s.InUse = t.o.InUse()
	return s
}

// update computes a new verdict, advances the history, and returns the networks that this host announces. It omits
// names that cannot be encoded, which only networks with an explicit subnet can have.
func (t *Tracker) update() []payload.Network {
	t.mu.Lock()
	defer t.mu.Unlock()

	last := t.current.Load()
	space := t.space()
	all, known := t.live()
	origins := newSubnetOrigins(all, space)
	others := maps.Clone(all)
	delete(others, t.o.Self)
	in := verdictInput{
		subnetOrigins: origins,
		local:         origins.index(all[t.o.Self]),
		others:        origins.index(others.networks()),
		addresses:     t.o.Addresses(),
		last:          last.verdict,
	}
	v := newVerdict(in)

	past, held := last.history, v.holders(in.addresses)
	if known && space.Range.IsValid() {
		past = past.next(observation{Space: space, live: all.networks(), held: held, now: time.Now().UTC().Round(0)})
		t.logStoreErrorLocked(errors.Join(t.storeLocked(past), t.storeByAddrLocked(v.networkByAddr)))
	}

	all[t.o.Self] = withHeld(all[t.o.Self], past, v, held)
	for _, n := range all[t.o.Self] {
		// An address may have revived a removed network.
		if _, named := v.networkBySubnet[n.Subnet]; !named && origins.isAssignable(n.Subnet) {
			v.networkBySubnet[n.Subnet] = origins.normalize(n)
			v.used.add(origins.normalize(n))
		}
	}

	next := newState(past, v)
	next.refusals, next.uses = t.refuse(v, in), v.uses(in.local)
	t.publish(next, all, origins)
	t.pending.dropAnnounced(all)
	return slices.DeleteFunc(all[t.o.Self], func(n payload.Network) bool { return !n.Valid() })
}

// publish completes a state, and replaces what Snapshot returns.
func (t *Tracker) publish(next *state, all Registry, origins subnetOrigins) {
	local, unassigned := t.o.LocalSubnets()
	var named []directory.Network
	var assigned []netip.Prefix
	for _, n := range all.networks() {
		n = origins.normalize(n)
		if next.excludes(n) {
			continue
		}

		named = append(named, directory.Network{Name: n.Name, Subnet: n.Subnet})
		if n.Assigned {
			assigned = append(assigned, n.Subnet)
		}
		if slices.Contains(unassigned, n.Name) {
			local = append(local, n.Subnet)
		}
	}

	next.subnets.Local = local
	next.subnets.ByName = directory.NewNetworks(t.o.State().Founding.Subnet, named).WithAssigned(assigned)
	t.current.Store(next)
}

// logStoreErrorLocked logs each failure to store once. The next update retries.
func (t *Tracker) logStoreErrorLocked(err error) {
	switch {
	case err == nil:
		t.storeErr = ""
	case err.Error() != t.storeErr:
		t.storeErr = err.Error()
		t.o.Log.Warn("cannot store the history of networks; retrying", "err", err)
	}
}

// storeLocked writes the difference to the state file.
func (t *Tracker) storeLocked(past history) error {
	if maps.Equal(past, t.stored) {
		return nil
	}

	text := func(k key) string { return k.Subnet.String() + " " + k.Name }
	put := map[string][]byte{}
	del := []string(nil)
	for k, r := range past {
		if was, ok := t.stored[k]; !ok || was != r {
			put[text(k)], _ = json.Marshal(r) // it has only types that cannot fail
		}
	}
	for k := range t.stored {
		if _, ok := past[k]; !ok {
			del = append(del, text(k))
		}
	}

	if err := t.o.File.Apply(bucket, put, del); err != nil {
		return err
	}
	t.stored = past
	return nil
}

// live returns this host's Docker networks, and what the other members announce.
func (t *Tracker) live() (_ Registry, known bool) {
	announced := t.set.All(t.o.State())
	all := Registry{t.o.Self: t.o.Local()}
	members, known := t.o.Members()
	for _, h := range members {
		all[h.ID] = announced[h.ID]
	}
	return all, known
}

// withHeld adds to a host's Docker networks those in which it holds an address.
func withHeld(local []payload.Network, h history, v verdict, held map[netip.Prefix][]string) []payload.Network {
	return slices.Concat(local, h.matching(func(n payload.Network) bool {
		replaces := func(l payload.Network) bool { return l.Name == n.Name || l.Subnet == n.Subnet }
		return len(held[n.Subnet]) > 0 && !v.excludes(n) && !slices.ContainsFunc(local, replaces)
	}))
}

// Registry returns the current networks of all members.
func (t *Tracker) Registry() Registry {
	all, _ := t.live()
	s := t.current.Load()
	all[t.o.Self] = withHeld(all[t.o.Self], s.history, s.verdict, s.holders(t.o.Addresses()))
	return all
}

// CheckStatic rejects a static address that would put a container into another network.
func (t *Tracker) CheckStatic(addr netip.Prefix) error { return t.Registry().CheckStatic(addr) }

// Conflicts returns this host's networks that are split, share their subnet, are cut off inside another's, lie
// outside the range, or have moved away from its addresses.
func (t *Tracker) Conflicts() []Conflict {
	all, _ := t.live()
	s := t.current.Load()
	shared := t.sharedSubnets()
	out := slices.DeleteFunc(all.Conflicts(t.o.Self, t.o.Space().Default, t.label), func(c Conflict) bool {
		_, separated := shared[c.shared]
		return separated
	})
	for _, subnet := range slices.SortedFunc(maps.Keys(shared), netip.Prefix.Compare) {
		out = append(out, shared[subnet])
	}

	out = append(out, all.outsideRange(t.o.Self, t.o.Space())...)
	out = append(out, s.describeBlocked(t.label)...)
	return append(out, s.history.stranded(all, s.holders(t.o.Addresses()))...)
}

// label names a host in messages.
func (t *Tracker) label(id peer.ID) string {
	h, _ := t.o.State().Host(id)
	return cmp.Or(h.Record.Nickname, id.String())
}
