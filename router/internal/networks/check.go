package networks

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"weft/api"
	"weft/internal/prefixes"
	"weft/internal/statedb"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/internal/replicated"
	"weft/router/payload"
)

// This file connects the pure verdict to the oplogs, the state file and the other components.

// givenBucket holds verdict.given as JSON, under each address with its prefix length.
const givenBucket = "addressnetworks"

// useKind announces what a host uses a subnet for. For that subnet, it overrides the host's entries of Kind.
var useKind = replicated.Kind[payload.Network]{
	ID:      mesh.KindSubnetUse,
	Name:    "uses of subnets",
	Encode:  payload.EncodeNetwork,
	Parse:   payload.ParseNetwork,
	Compare: compare,
}

// occupiedKind announces the assignable subnets (Range) in which a host has addresses of a wider one (Subnet). DNS
// records do not show them all: stopped containers and exposed hosts have none.
var occupiedKind = replicated.Kind[payload.Pool]{
	ID:      mesh.KindOccupied,
	Name:    "occupied subnets",
	Encode:  payload.EncodePool,
	Parse:   payload.ParsePool,
	Compare: comparePools,
}

// occupiedLinger is how long a subnet stays announced after its last address. Each change makes all hosts reconcile,
// which a series of short-lived containers should not.
const occupiedLinger = time.Minute

// updateOccupied returns the entries of occupiedKind.
func (t *Tracker) updateOccupied() []payload.Pool {
	s, addresses := t.o.Space(), t.o.Addresses()
	t.mu.Lock()
	defer t.mu.Unlock()
	bits := subnetBits(s.Range)
	for _, a := range addresses {
		// No network is assigned a part of any other subnet in use.
		if s.Range.Contains(a.Addr.Addr()) && a.Addr.Bits() <= s.Range.Bits() && a.Addr.Bits() < bits {
			block := netip.PrefixFrom(a.Addr.Addr(), bits).Masked()
			t.occupied[payload.Pool{Subnet: a.Addr.Masked(), Range: block}] = time.Now()
		}
	}
	maps.DeleteFunc(t.occupied, func(_ payload.Pool, at time.Time) bool { return time.Since(at) > occupiedLinger })
	return slices.Collect(maps.Keys(t.occupied))
}

// ofCheckingMembers returns the entries of the other members, except those that a downgrade has left behind.
func ofCheckingMembers[T comparable](t *Tracker, set *replicated.Set[T]) map[peer.ID][]T {
	announced, all := set.All(t.o.State()), map[peer.ID][]T{}
	members, _ := t.o.Members()
	for _, h := range members {
		if len(announced[h.ID]) > 0 && t.o.Checks(h) {
			all[h.ID] = announced[h.ID]
		}
	}
	return all
}

// occupiedElsewhere returns the subnets that the other members announce with occupiedKind.
func (t *Tracker) occupiedElsewhere() map[netip.Prefix]bool {
	occupied := map[netip.Prefix]bool{}
	for _, all := range ofCheckingMembers(t, t.occupiedSet) {
		for _, p := range all {
			occupied[p.Range] = true
		}
	}
	return occupied
}

// loadVerdict returns what the last router knew: the stored networks of addresses, and the meanings that follow from
// its history. Releases up to 0.5.0 stored only the latter.
func loadVerdict(file statedb.Store, h history, corrupt func(string, error) error) (verdict, error) {
	v := verdict{meaning: map[netip.Prefix]payload.Network{}, given: map[netip.Prefix]payload.Network{}}
	stored, err := statedb.LoadJSON[payload.Network](file, givenBucket, corrupt)
	if err != nil {
		return v, fmt.Errorf("load the networks of addresses: %w", err)
	}
	for text, n := range stored {
		addr, err := netip.ParsePrefix(text)
		if err != nil || n.Name == "" || n.Subnet != addr.Masked() {
			_ = corrupt(text, err)
			continue
		}
		v.given[addr] = n
	}
	for _, k := range slices.SortedFunc(maps.Keys(h), key.compare) {
		r := h[k]
		_, found := v.meaning[k.Subnet]
		if r.Removed.IsZero() && (!found || !r.Superseded) {
			v.meaning[k.Subnet] = payload.Network{Name: k.Name, Subnet: k.Subnet, Assigned: r.Assigned}
		}
	}
	return v, nil
}

// storeGivenLocked writes the difference to the state file.
func (t *Tracker) storeGivenLocked(given map[netip.Prefix]payload.Network) error {
	if maps.Equal(given, t.storedGiven) {
		return nil
	}
	put, del := map[string][]byte{}, []string(nil)
	for addr, n := range given {
		if t.storedGiven[addr] != n {
			put[addr.String()], _ = json.Marshal(n) // it has only types that cannot fail
		}
	}
	for addr := range t.storedGiven {
		if _, ok := given[addr]; !ok {
			del = append(del, addr.String())
		}
	}
	if err := t.o.File.Apply(givenBucket, put, del); err != nil {
		return err
	}
	t.storedGiven = given
	return nil
}

// refusals holds the subnets in which this host accepts no address of another.
type refusals struct {
	byHost  map[peer.ID][]netip.Prefix
	unknown []netip.Prefix // for a host that was not known yet
	cuts    map[cut][]peer.ID
}

// refuse judges all other hosts. Former members are among them, because they may keep a tunnel.
func (t *Tracker) refuse(v verdict, e evidence) refusals {
	nothing := func(netip.Prefix) []payload.Network { return nil }
	r := refusals{byHost: map[peer.ID][]netip.Prefix{}, unknown: v.refused(nothing, true)}
	if len(v.used) == 0 {
		return r
	}
	st, stale := t.o.State(), t.o.Stale()
	networks, uses := t.set.All(st), t.useSet.All(st)
	var checking []peer.ID
	for _, h := range st.Hosts {
		switch {
		case h.Self:
			r.byHost[h.ID] = nil
		case stale: // what this host knows of the others may be as old as a backup
		default:
			checks := t.o.Checks(h)
			theirs := e.index(networks[h.ID])
			if checks {
				maps.Copy(theirs, e.index(uses[h.ID]))
				checking = append(checking, h.ID)
			}
			r.byHost[h.ID] = v.refused(func(p netip.Prefix) []payload.Network { return theirs[p] }, checks)
		}
	}
	if !v.hasNested(t.o.InUse()) {
		return r
	}
	n := nesting{whole: e.whole, used: v.used, addresses: e.addresses, own: t.o.InUseOn(t.o.Self)}
	occupied := t.occupiedSet.All(st)
	r.cuts = map[cut][]peer.ID{}
	for _, id := range checking {
		var cuts []cut
		r.byHost[id], cuts = n.exempt(r.byHost[id], peerSubnets{t.o.InUseOn(id), occupied[id]})
		for _, c := range cuts {
			r.cuts[c] = append(r.cuts[c], id)
		}
	}
	return r
}

// Refused returns the sorted prefixes in which this host exchanges no packets or names with another, as of the last
// reconciliation. It takes no lock, and the caller must not modify the result.
func (t *Tracker) Refused(id peer.ID) []netip.Prefix {
	r := t.current.Load().refusals
	if subnets, known := r.byHost[id]; known || id == t.o.Self {
		return subnets
	}
	return r.unknown
}

// Misplaced returns this host's addresses that must stay disconnected, sorted, as of the last reconciliation. It takes
// no lock, and the caller must not modify the result.
func (t *Tracker) Misplaced() []Misplaced { return t.current.Load().misplaced }

// Replacement returns the subnet in which a lost or misplaced address must be replaced: the one that its network has
// now. It is invalid if the network has none, and another network has the address's subnet.
func (t *Tracker) Replacement(addr netip.Prefix) netip.Prefix {
	s := t.current.Load()
	n, named := s.given[addr]
	if !named {
		return addr.Masked()
	}
	var current []netip.Prefix
	for _, o := range s.subnets.ByName.All() {
		if o.Name == n.Name {
			current = append(current, o.Subnet)
		}
	}
	switch {
	case len(current) > 0 && !slices.Contains(current, n.Subnet):
		return current[0]
	case s.excludes(n):
		return netip.Prefix{}
	}
	return n.Subnet
}

// contest finds the reasons why a network of this host cannot keep its subnet.
type contest struct {
	chooser
	all      bySubnet // of all members, including this host
	registry Registry
	self     peer.ID
	occupied map[netip.Prefix]bool
}

func (t *Tracker) contest() contest {
	r, _ := t.live()
	c := contest{chooser: newChooser(r, t.o.Space()), registry: r, self: t.o.Self, occupied: t.occupiedElsewhere()}
	uses := slices.Collect(maps.Values(ofCheckingMembers(t, t.useSet)))
	c.all = c.index(append(uses, r.networks())...)
	return c
}

// check returns an error if a network's subnet is another's too, or weft assigned it and the name has moved on.
// It has not while another member has the same name and subnet, as on either side of a network that is split.
func (c contest) check(n payload.Network) error {
	if rival, found := rivalIn(c.all[n.Subnet], c.of(n)); found {
		return fmt.Errorf("%v is now the subnet of the network %s", n.Subnet, rival.Name)
	}
	if !c.of(n).Assigned {
		return nil
	}
	if c.occupied[n.Subnet] {
		return fmt.Errorf("the default network now has addresses in %v", n.Subnet)
	}
	var moved error
	for id, all := range c.registry {
		for _, o := range all {
			switch {
			case o.Name != n.Name:
			case o.Subnet != n.Subnet:
				moved = fmt.Errorf("the network %s has moved to %v", n.Name, o.Subnet)
			case id != c.self:
				return nil
			}
		}
	}
	return moved
}

// CheckReturning returns an error if a container must not be reconnected with the address that it had on a network
// before this host was reset.
func (t *Tracker) CheckReturning(n payload.Network, addr netip.Prefix) error {
	if err := t.contest().check(n); err != nil {
		return err
	}
	return t.CheckStatic(addr)
}

// Yielding returns this host's Docker networks that must give up their assigned subnets, because those are contested
// and no connected container runs there. lost returns the addresses that other hosts have taken over.
func (t *Tracker) Yielding(lost func() []ipam.Allocation) []payload.Network {
	local := slices.DeleteFunc(t.o.Local(), func(n payload.Network) bool { return !n.Assigned })
	if _, known := t.o.Members(); !known || len(local) == 0 {
		return nil
	}
	c := t.contest()
	local = slices.DeleteFunc(local, func(n payload.Network) bool { return !c.of(n).Assigned || c.check(n) == nil })
	if len(local) == 0 {
		return nil
	}
	last, taken := t.current.Load(), lost()
	for _, a := range t.o.Addresses() {
		if !a.Active || last.isMisplaced(a.Addr) || slices.Contains(taken, a.Allocation) {
			continue
		}
		local = slices.DeleteFunc(local, func(n payload.Network) bool {
			return a.Addr.Masked() == n.Subnet && (a.Network == n.Name || a.Network == "")
		})
	}
	return local
}

// checkLocal returns an error if a network's subnet is that of a rival on this host, where nothing could separate them.
func (t *Tracker) checkLocal(name string, subnet netip.Prefix) error {
	r, _ := t.live()
	c := newChooser(r, t.o.Space())
	n := c.of(payload.Network{Name: name, Subnet: subnet, Assigned: true})
	rival, found := rivalIn(c.index(r[t.o.Self])[subnet], n)
	if !found {
		return nil
	}
	return &api.Error{
		Msg: fmt.Sprintf("the network %s has the subnet %v on other hosts, but this host uses that for %s",
			name, subnet, rival.Name),
		Tip:  removeOneTip,
		Code: 409,
	}
}

// CheckNetwork returns an error if the subnet of a Docker network means another of this host's networks.
func (t *Tracker) CheckNetwork(n payload.Network) error {
	meaning, named := t.current.Load().meaning[n.Subnet]
	if !named || meaning.Name == n.Name {
		return nil
	}
	r, _ := t.live()
	c := newChooser(r, t.o.Space())
	local := c.index(r[t.o.Self])[n.Subnet]
	if !hasName(local, n.Name) || !hasName(local, meaning.Name) || !rivals(c.of(n), c.of(meaning)) {
		return nil
	}
	return &api.Error{
		Msg: fmt.Sprintf("the network %s has the subnet %v, but this host uses that for %s",
			n.Name, n.Subnet, meaning.Name),
		Tip:  removeOneTip,
		Code: 409,
	}
}

const removeOneTip = "remove one of the two networks from every host, and create it again without --subnet"

// disputes returns a conflict for each subnet that this host uses, and for which a member has a rival.
func (t *Tracker) disputes() map[netip.Prefix]Conflict {
	c, out := t.contest(), map[netip.Prefix]Conflict{}
	for subnet, used := range t.current.Load().used {
		names := []string{used[0].Name}
		for _, n := range c.all[subnet] {
			if rivals(n, used[0]) {
				names = append(names, n.Name)
			}
		}
		if len(names) == 1 {
			continue
		}
		out[subnet] = Conflict{
			Text: fmt.Sprintf("the networks %s share the subnet %v, so this host connects only %s in it",
				list(names), subnet, used[0].Name),
			Hint: "remove all but one of them from every host, and create them again without --subnet",
		}
	}
	return out
}

// Retained is a subnet that a removed host of release 0.5.0 or earlier keeps in use. Such a host would reconnect its
// containers without a check if it returned.
type Retained struct {
	Subnet netip.Prefix
	Name   string // of its network; may be empty
	Host   string
}

// Retained returns the subnets that only removed hosts keep in use, sorted.
func (t *Tracker) Retained() (out []Retained) {
	st, whole := t.o.State(), t.o.Space().Range
	announced := t.set.All(st)
	for id, subnets := range t.o.Retained() {
		for _, subnet := range subnets {
			if subnet == whole || subnet.IsSingleIP() || !prefixes.Contains(whole, subnet) {
				continue
			}
			r := Retained{Subnet: subnet, Host: t.label(id)}
			for _, n := range announced[id] {
				if n.Subnet == subnet {
					r.Name = n.Name
				}
			}
			out = append(out, r)
		}
	}
	slices.SortFunc(out, Retained.compare)
	return out
}

func (r Retained) compare(o Retained) int {
	return key{r.Host, r.Subnet}.compare(key{o.Host, o.Subnet})
}
