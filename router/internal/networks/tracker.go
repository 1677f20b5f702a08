package networks

import (
	"cmp"
	"context"
	"encoding/json"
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
	// Local returns this host's Docker networks whose name and subnet are known.
	Local func() []payload.Network
	// LocalSubnets returns where all its Docker networks allocate, and the names of those that have no subnet yet.
	LocalSubnets func() (subnets []netip.Prefix, unassigned []string)
	// LocalPools returns the pools of its Docker networks, including removed ones whose subnet stays in use.
	LocalPools func() []payload.Pool
	// Holders returns, by subnet, the names of what has an address on this host without being on a Docker network.
	Holders func() map[netip.Prefix][]string
	// Space describes the mesh's addresses. The Tracker sets InUse, Reachable and Reserved.
	Space func() Space
	// Owned returns the parts of the range that a host owns.
	Owned func(peer.ID) []netip.Prefix
	// Responds reports whether a host answers now, and may block for seconds. If nil, all hosts that are alive do.
	Responds func(peer.ID) bool
	// Call sends an RPC to a host, which may be this one.
	Call func(ctx context.Context, to peer.ID, method string, body []byte) ([]byte, error)
}

// Tracker announces this host's networks and follows those of the mesh. It is safe for concurrent use.
type Tracker struct {
	o       Options
	set     *replicated.Set[payload.Network]
	current atomic.Pointer[state]
	poolSet *replicated.Set[payload.Pool]
	pools   atomic.Pointer[[]payload.Pool]

	promises promises // locked after mu

	mu       sync.Mutex // serializes update; guards the fields below
	stored   history
	storeErr string // the last failure to store, so that it is logged once
}

// state is the immutable result of an update.
type state struct {
	history  history
	reserved []payload.Network
	subnets  Snapshot // without InUse
}

func newState(h history) *state {
	s := &state{history: h, reserved: h.matching(func(n payload.Network) bool { return n.Assigned })}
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
	t := &Tracker{o: o, stored: history{}, promises: promises{byName: map[string]promise{}}}
	for text, r := range stored {
		subnet, name, _ := strings.Cut(text, " ")
		p, _ := netip.ParsePrefix(subnet) // an invalid one fails Valid
		if !(payload.Network{Name: name, Subnet: p}).Valid() || !p.Addr().Is4() {
			_ = ignore(text, nil)
			continue
		}
		t.stored[key{name, p}] = r
	}
	t.current.Store(newState(t.stored))
	t.pools.Store(new([]payload.Pool))
	t.poolSet = replicated.Register(entries, poolKind, t.updatePools)
	t.set = replicated.Register(entries, Kind, t.update)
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

// update advances the history, and returns the networks that this host announces. It omits names that cannot be
// encoded, which only networks with an explicit subnet can have.
func (t *Tracker) update() []payload.Network {
	t.mu.Lock()
	defer t.mu.Unlock()
	h, held := t.current.Load().history, t.o.Holders()
	all, known := t.live()
	if s := t.space(); known && s.Range.IsValid() {
		h = h.next(observation{Space: s, live: all.networks(), held: held, now: time.Now().UTC().Round(0)})
		t.storeLocked(h)
	}
	all[t.o.Self] = withHeld(all[t.o.Self], h, held)
	t.publish(h, all)
	t.promises.kept(all)
	return slices.DeleteFunc(all[t.o.Self], func(n payload.Network) bool { return !n.Valid() })
}

// publish replaces what Snapshot returns.
func (t *Tracker) publish(h history, all Registry) {
	next := newState(h)
	local, unassigned := t.o.LocalSubnets()
	var named []directory.Network
	for _, n := range all.networks() {
		named = append(named, directory.Network{Name: n.Name, Subnet: n.Subnet})
		if slices.Contains(unassigned, n.Name) {
			local = append(local, n.Subnet)
		}
	}
	next.subnets.Local, next.subnets.ByName = local, directory.NewNetworks(t.o.State().Founding.Subnet, named)
	t.current.Store(next)
}

// storeLocked writes the difference to the state file. The next update retries after a failure.
func (t *Tracker) storeLocked(h history) {
	if maps.Equal(h, t.stored) {
		return
	}
	text := func(k key) string { return k.Subnet.String() + " " + k.Name }
	put, del := map[string][]byte{}, []string(nil)
	for k, r := range h {
		if was, ok := t.stored[k]; !ok || was != r {
			put[text(k)], _ = json.Marshal(r) // it has only types that cannot fail
		}
	}
	for k := range t.stored {
		if _, ok := h[k]; !ok {
			del = append(del, text(k))
		}
	}
	if err := t.o.File.Apply(bucket, put, del); err == nil {
		t.stored, t.storeErr = h, ""
	} else if err.Error() != t.storeErr {
		t.storeErr = err.Error()
		t.o.Log.Warn("cannot store the history of networks; retrying", "err", err)
	}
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
func withHeld(local []payload.Network, h history, held map[netip.Prefix][]string) []payload.Network {
	return slices.Concat(local, h.matching(func(n payload.Network) bool {
		replaces := func(l payload.Network) bool { return l.Name == n.Name || l.Subnet == n.Subnet }
		return len(held[n.Subnet]) > 0 && !slices.ContainsFunc(local, replaces)
	}))
}

// Registry returns the current networks of all members.
func (t *Tracker) Registry() Registry {
	all, _ := t.live()
	all[t.o.Self] = withHeld(all[t.o.Self], t.current.Load().history, t.o.Holders())
	return all
}

// CheckStatic rejects a static address that would put a container into another network.
func (t *Tracker) CheckStatic(addr netip.Prefix) error { return t.Registry().CheckStatic(addr) }

// Conflicts returns this host's networks that are split or not isolated, or have moved away from its addresses.
func (t *Tracker) Conflicts() []Conflict {
	all, _ := t.live()
	label := func(id peer.ID) string {
		h, _ := t.o.State().Host(id)
		return cmp.Or(h.Record.Nickname, id.String())
	}
	return append(all.Conflicts(t.o.Self, t.o.Space().Default, label),
		t.current.Load().history.stranded(all, t.o.Holders())...)
}
