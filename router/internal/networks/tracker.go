package networks

import (
	"cmp"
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
	// Local returns this host's Docker networks.
	Local func() []payload.Network
	// Holders returns, by subnet, the names of what has an address on this host without being on a Docker network.
	Holders func() map[netip.Prefix][]string
	// Space describes the mesh's addresses. The Tracker sets Reachable and Reserved.
	Space func() Space
	// Owned returns the parts of the range that a host owns.
	Owned func(peer.ID) []netip.Prefix
	// Responds reports whether a host answers now, and may block for seconds. If nil, all hosts that are alive do.
	Responds func(peer.ID) bool
}

// Tracker announces this host's networks and follows those of the mesh. It is safe for concurrent use.
type Tracker struct {
	o       Options
	set     *replicated.Set[payload.Network]
	current atomic.Pointer[snapshot]

	mu       sync.Mutex // serializes update; guards the fields below
	stored   history
	storeErr string // the last failure to store, so that it is logged once
}

// snapshot is the immutable result of an update.
type snapshot struct {
	history  history
	list     []payload.Network
	reserved []payload.Network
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
	t := &Tracker{o: o, stored: history{}}
	for text, r := range stored {
		subnet, name, _ := strings.Cut(text, " ")
		p, _ := netip.ParsePrefix(subnet) // an invalid one fails Valid
		if !(payload.Network{Name: name, Subnet: p}).Valid() || !p.Addr().Is4() {
			_ = ignore(text, nil)
			continue
		}
		t.stored[key{name, p}] = r
	}
	t.current.Store(&snapshot{history: t.stored, reserved: t.stored.matching(isAssigned)})
	t.set = replicated.Register(entries, Kind, t.update)
	return t, nil
}

func isAssigned(n payload.Network) bool { return n.Assigned }

// List returns the mesh's networks as of the last reconciliation, sorted by name and subnet. A name occurs more than
// once only if its network is split. List takes no lock, and the caller must not modify the result.
func (t *Tracker) List() []payload.Network { return t.current.Load().list }

// WithReserved adds to sorted subnets those that weft has assigned to networks, including removed ones. Containers of
// wider subnets must get no address there, or the network could not return. It takes no lock.
func (t *Tracker) WithReserved(inUse []netip.Prefix) []netip.Prefix {
	all := slices.Clone(inUse)
	for _, n := range t.current.Load().reserved {
		all = append(all, n.Subnet)
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}

// update advances the history, and returns the networks that this host announces. It omits names that cannot be
// encoded, which only networks with an explicit subnet can have.
func (t *Tracker) update() []payload.Network {
	t.mu.Lock()
	defer t.mu.Unlock()
	h, held := t.current.Load().history, t.o.Holders()
	all, known := t.live()
	if s := t.o.Space(); known && s.Range.IsValid() {
		h = h.next(observation{Space: s, live: all.networks(), held: held, now: time.Now().UTC().Round(0)})
		t.storeLocked(h)
	}
	all[t.o.Self] = withHeld(all[t.o.Self], h, held)
	t.current.Store(&snapshot{history: h, list: all.networks(), reserved: h.matching(isAssigned)})
	return slices.DeleteFunc(all[t.o.Self], func(n payload.Network) bool { return !n.Valid() })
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

// Assign returns the subnet for a Docker network that was created without one. A host that has just failed still
// counts as alive, so Assign checks that the main owner of a new subnet responds, which may take seconds.
func (t *Tracker) Assign(name string) (netip.Prefix, error) {
	s := t.o.Space()
	s.Reserved = t.current.Load().reserved
	owned := map[peer.ID][]netip.Prefix{t.o.Self: t.o.Owned(t.o.Self)}
	members, _ := t.o.Members()
	for _, h := range members {
		if h.Liveness == mesh.Alive {
			owned[h.ID] = t.o.Owned(h.ID)
		}
	}
	for probes := 0; ; probes++ {
		s.Reachable = slices.Concat(slices.Collect(maps.Values(owned))...)
		all := t.Registry()
		p, err := all.Assign(name, s)
		if err != nil || s.Legacy || all.subnetOf(name).IsValid() || t.o.Responds == nil || probes == maxProbes {
			return p, err
		}
		owner := mainOwner(owned, p, t.o.Self)
		if owner == t.o.Self || t.o.Responds(owner) {
			return p, nil
		}
		delete(owned, owner)
	}
}

// maxProbes lets a host that has just been cut off rule out every keeper, within Docker's time limit.
const maxProbes = 3

// mainOwner returns the host that owns most of a subnet, or self if none owns more.
func mainOwner(owned map[peer.ID][]netip.Prefix, p netip.Prefix, self peer.ID) peer.ID {
	owner, most := self, overlap(owned[self], p)
	for id, blocks := range owned {
		if n := overlap(blocks, p); n > most {
			owner, most = id, n
		}
	}
	return owner
}

// SubnetsOf returns the subnets that networks with these names have in the mesh. It takes no lock.
func (t *Tracker) SubnetsOf(names []string) (subnets []netip.Prefix) {
	for _, n := range t.List() {
		if slices.Contains(names, n.Name) {
			subnets = append(subnets, n.Subnet)
		}
	}
	return subnets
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
