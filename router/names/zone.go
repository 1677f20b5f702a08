package names

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"weft/dns"
	"weft/internal/wait"
	"weft/mesh"
	"weft/peer"
	"weft/router/internal/replicated"
	"weft/router/payload"
)

// zone builds the DNS table from the oplogs of all hosts. It reads each entry once, so the cost of a change
// is independent of the number of records and nearly so of the number of hosts. The records of one Append
// change atomically.
type zone struct {
	domain  string               // with the trailing dot
	server  netip.Addr           // the DNS server's address
	nearest bool                 // rank hosts by RTT
	silent  func(peer.ID) bool   // see Options; may be nil
	removed func(mesh.Host) bool // likewise

	mu    sync.Mutex // guards the fields below
	hosts map[peer.ID]*zoneHost
	ranks map[peer.ID]uint16
	// The state at the last sync, for detecting other changes.
	last      *mesh.State
	ranges    []netip.Prefix
	subnet    netip.Prefix             // the mesh's default subnet
	overrides map[payload.NameKey]bool // local records served (or not) despite the oplog; see override
	moved     bool                     // subnets in use or multicast memberships have changed

	// publish receives every new table, in order. It may be nil, and must be set before use.
	publish func(*dns.Table)
	members func(map[peer.ID][]payload.Membership) // see Options; may be nil
	inUse   atomic.Pointer[[]netip.Prefix]         // see Names.InUse
	table   atomic.Pointer[dns.Table]
	bad     atomic.Int64   // malformed entries
	changed wait.Broadcast // woken when the table changes
}

// zoneHost is the state that one host's oplog describes.
type zoneHost struct {
	cursor  replicated.Cursor
	names   map[payload.NameKey]bool
	down    map[string]bool         // containers that are unhealthy
	subnets map[containerAddr]uint8 // prefix lengths of addresses outside the default subnet
	inUse   map[netip.Prefix]bool   // subnets in use there
	members map[payload.Membership]bool
	gone    bool // the host was reset, so its records are ignored
	removed bool // its addresses were taken over, so its records are ignored until it returns
	bad     int
}

// ignored reports whether the host's records are left out of the table.
func (h *zoneHost) ignored() bool { return h.gone || h.removed }

// containerAddr is a container at one of its addresses.
type containerAddr struct {
	container string
	addr      netip.Addr
}

func newZoneHost() *zoneHost {
	return &zoneHost{
		names:   map[payload.NameKey]bool{},
		down:    map[string]bool{},
		subnets: map[containerAddr]uint8{},
		inUse:   map[netip.Prefix]bool{},
		members: map[payload.Membership]bool{},
	}
}

func newZone(domain string, server netip.Addr, nearest bool) *zone {
	z := &zone{
		domain:  domain,
		server:  server,
		nearest: nearest,
		hosts:   map[peer.ID]*zoneHost{},
		ranks:   map[peer.ID]uint16{},
	}
	z.table.Store(z.empty())
	return z
}

// empty returns a table that holds only the DNS server's own record.
func (z *zone) empty() *dns.Table {
	e := dns.NewTable(z.domain, z.ranges, []dns.Record{{Name: "ns.dns." + z.domain, Addr: z.server}}).Edit()
	e.SetSubnet(z.subnet)
	return e.Done()
}

// sync applies new oplog entries and updates the hosts whose state has changed. It reports whether anything
// other than records has changed since the last call. It reads the state under the lock, so that a concurrent
// call cannot apply an older one.
func (z *zone) sync(state func() *mesh.State, hidden func(mesh.Host) bool) (other bool) {
	z.mu.Lock()
	defer z.mu.Unlock()
	st := state()
	if st == z.last {
		return false
	}
	before := z.table.Load()
	e := before.Edit()
	edits := 0
	other = z.last == nil || differsElsewhere(z.last, st)
	moved := changedHosts(z.last, st)
	bad := 0
	for author, es := range st.Logs {
		h := z.hosts[author]
		if h == nil {
			h = newZoneHost()
			z.hosts[author] = h
			moved = append(moved, author)
		}
		n, more := z.readLocked(e, author, h, es)
		edits, other, bad = edits+n, other || more, bad+h.bad
	}
	if len(z.hosts) > len(st.Logs) {
		for author, h := range z.hosts {
			if _, ok := st.Logs[author]; !ok {
				z.replaceLocked(e, author, h, &zoneHost{})
				delete(z.hosts, author)
				delete(z.ranks, author)
				edits, other = edits+1, true
			}
		}
	}
	z.bad.Store(int64(bad))
	z.last = st
	if z.subnet != st.Founding.Subnet { // it has become known
		z.subnet = st.Founding.Subnet
		e.SetSubnet(z.subnet)
		edits++
	}
	for _, author := range moved {
		if z.hosts[author] != nil {
			edits += z.followRemovalLocked(e, author, st)
			z.rankLocked(e, author, st, hidden)
		}
	}
	after := e.Done()
	switch {
	case after.Hosts() > len(z.hosts)+maxForgotten:
		z.rebuildLocked(st, hidden)
	case edits > 0 || !after.SameHosts(before):
		z.storeLocked(after)
	}
	if z.moved {
		z.collectInUseLocked()
		z.collectMembersLocked()
		z.moved = false
	}
	return other
}

func (z *zone) collectInUseLocked() {
	var all []netip.Prefix
	for _, h := range z.hosts {
		if !h.gone {
			all = slices.AppendSeq(all, maps.Keys(h.inUse))
		}
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	all = slices.Compact(all)
	z.inUse.Store(&all)
}

func (z *zone) collectMembersLocked() {
	if z.members == nil {
		return
	}
	all := map[peer.ID][]payload.Membership{}
	for id, h := range z.hosts {
		if !h.gone && len(h.members) > 0 {
			all[id] = slices.Collect(maps.Keys(h.members))
		}
	}
	z.members(all)
}

// inside implements Names.Inside. It skips hosts of release 0.1.0, which do not announce subnets.
func (z *zone) inside(subnet netip.Prefix) (found []string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	names := map[netip.Addr]string{}
	for _, h := range z.hosts {
		if len(h.inUse) == 0 {
			continue
		}
		h.shown(func(k payload.NameKey) {
			if k.Type != payload.TypeAddr || k.Container == "" || !subnet.Contains(k.Addr) {
				return
			}
			bits, known := h.subnets[containerAddr{k.Container, k.Addr}]
			if !known {
				bits = uint8(max(0, z.subnet.Bits()))
			}
			if was, ok := names[k.Addr]; int(bits) < subnet.Bits() && (!ok || k.Name < was) {
				names[k.Addr] = k.Name
			}
		})
	}
	for _, a := range slices.SortedFunc(maps.Keys(names), netip.Addr.Compare) {
		found = append(found, fmt.Sprintf("%s (%v)", shortName(names[a], strings.TrimSuffix(z.domain, ".")), a))
	}
	return found
}

// maxForgotten is how many departed hosts a table may hold before it is rebuilt; it cannot drop a host.
const maxForgotten = 4096

// refreshHosts re-evaluates which hosts are hidden, since that depends on the time.
func (z *zone) refreshHosts(state func() *mesh.State, hidden func(mesh.Host) bool) {
	z.mu.Lock()
	defer z.mu.Unlock()
	st := state()
	before := z.table.Load()
	e := before.Edit()
	edits := 0
	for author := range z.hosts {
		edits += z.followRemovalLocked(e, author, st)
		z.rankLocked(e, author, st, hidden)
	}
	if after := e.Done(); edits > 0 || !after.SameHosts(before) {
		z.storeLocked(after)
	}
}

// followRemovalLocked drops the records of a host that was removed, and restores those of one that has returned.
func (z *zone) followRemovalLocked(e *dns.Edit, author peer.ID, st *mesh.State) (edits int) {
	member, known := st.Host(author)
	h := z.hosts[author]
	to := *h
	if to.removed = known && z.removed != nil && z.removed(member); to.removed == h.removed {
		return 0
	}
	z.replaceLocked(e, author, h, &to)
	return 1
}

// changedHosts returns the hosts that differ between two states. a may be nil.
func changedHosts(a, b *mesh.State) (ids []peer.ID) {
	var was []mesh.Host
	if a != nil {
		was = a.Hosts
	}
	is := b.Hosts
	for len(was)+len(is) > 0 {
		switch {
		case len(is) == 0 || len(was) > 0 && was[0].ID.Compare(is[0].ID) < 0:
			ids, was = append(ids, was[0].ID), was[1:]
		case len(was) == 0 || was[0].ID != is[0].ID:
			ids, is = append(ids, is[0].ID), is[1:]
		default:
			if w, i := &was[0], &is[0]; w.Liveness != i.Liveness || w.RTT != i.RTT ||
				w.Record.WireGuard != i.Record.WireGuard {
				ids = append(ids, i.ID)
			}
			was, is = was[1:], is[1:]
		}
	}
	return ids
}

func (z *zone) storeLocked(t *dns.Table) {
	z.table.Store(t)
	if z.publish != nil {
		z.publish(t)
	}
	z.changed.Wake()
}

// differsElsewhere reports whether two states differ in anything that reconciliation depends on.
func differsElsewhere(a, b *mesh.State) bool {
	same := func(a, b mesh.Host) bool {
		return a.ID == b.ID && a.Liveness == b.Liveness &&
			a.Record.Epoch == b.Record.Epoch && a.Record.Serial == b.Record.Serial
	}
	return a.Founding != b.Founding || a.Copied != b.Copied || !slices.EqualFunc(a.Hosts, b.Hosts, same)
}

// readLocked applies the new entries of one oplog, or all of them in a new epoch. It returns the number of
// changed records, and whether there were entries of other kinds.
func (z *zone) readLocked(e *dns.Edit, author peer.ID, h *zoneHost, es []mesh.Entry) (edits int, other bool) {
	es, restarted := h.cursor.Advance(es)
	if restarted {
		z.rereadLocked(e, author, h, es)
		return 1, true
	}
	for _, entry := range es {
		switch entry.Kind {
		case mesh.KindName:
			o, k, err := payload.ParseName(entry.Payload)
			h.note(err)
			if err == nil {
				edits += z.setLocked(e, author, h, k, o == payload.Set)
			}
		case mesh.KindDepart:
			gone := *h
			gone.gone = true
			z.replaceLocked(e, author, h, &gone)
			edits, other = edits+1, true
		default:
			other = true
		}
	}
	return edits, other
}

func (z *zone) rereadLocked(e *dns.Edit, author peer.ID, h *zoneHost, es []mesh.Entry) {
	to := newZoneHost()
	to.cursor, to.removed = h.cursor, h.removed
	for _, entry := range es {
		switch entry.Kind {
		case mesh.KindName:
			o, k, err := payload.ParseName(entry.Payload)
			to.note(err)
			if err == nil {
				to.set(k, o == payload.Set)
			}
		case mesh.KindDepart:
			to.gone = true
		}
	}
	z.replaceLocked(e, author, h, to)
}

func (h *zoneHost) note(err error) {
	if err != nil && err != payload.ErrNewer {
		h.bad++
	}
}

// shown calls f for each of the host's records that belongs in the table.
func (h *zoneHost) shown(f func(k payload.NameKey)) {
	if h.ignored() {
		return
	}
	for k := range h.names {
		if !k.IsMark() {
			f(k)
		}
	}
}

// set applies an entry and reports whether it changed anything.
func (h *zoneHost) set(k payload.NameKey, set bool) bool {
	if h.names[k] == set {
		return false
	}
	if set {
		h.names[k] = true
	} else {
		delete(h.names, k)
	}
	switch {
	case k.IsInUse():
		p, _ := k.AddrInSubnet() // validated by ParseName
		if set {
			h.inUse[p.Masked()] = true
		} else {
			delete(h.inUse, p.Masked())
		}
	case k.Type == payload.TypeMember:
		m, _ := k.Membership() // validated by ParseName
		if set {
			h.members[m] = true
		} else {
			delete(h.members, m)
		}
	case k.Type == payload.TypeUnhealthy:
		if set {
			h.down[k.Container] = true
		} else {
			delete(h.down, k.Container)
		}
	case k.Type == payload.TypeSubnet:
		p, _ := k.AddrInSubnet()
		at := containerAddr{k.Container, p.Addr()}
		if set {
			h.subnets[at] = uint8(p.Bits())
		} else if h.subnets[at] == uint8(p.Bits()) { // else another one has replaced it
			delete(h.subnets, at)
		}
	}
	return true
}

// setLocked adds or removes one record.
func (z *zone) setLocked(e *dns.Edit, author peer.ID, h *zoneHost, k payload.NameKey, set bool) (edits int) {
	if !h.set(k, set) {
		return 0
	}
	switch {
	case k.IsInUse(), k.Type == payload.TypeMember:
		z.moved = true
		return 0
	case k.IsMark():
		h.shown(func(o payload.NameKey) {
			if o.Container == k.Container {
				_ = e.Add(h.record(o, author))
				edits++
			}
		})
		return edits
	case h.ignored():
		return 0
	case set:
		_ = e.Add(h.record(k, author)) // invalid records are skipped
	default:
		e.Remove(h.record(k, author))
	}
	return 1
}

// replaceLocked replaces a host's records with those of to.
func (z *zone) replaceLocked(e *dns.Edit, author peer.ID, h, to *zoneHost) {
	h.shown(func(k payload.NameKey) {
		if to.ignored() || !to.names[k] {
			e.Remove(h.record(k, author))
		}
	})
	to.shown(func(k payload.NameKey) {
		at := containerAddr{k.Container, k.Addr}
		if h.ignored() || !h.names[k] || h.down[k.Container] != to.down[k.Container] ||
			h.subnets[at] != to.subnets[at] {
			_ = e.Add(to.record(k, author))
		}
	})
	z.moved = z.moved || len(h.inUse)+len(to.inUse)+len(h.members)+len(to.members) > 0
	*h = *to
}

// setRanges rebuilds the table if the reverse zones have changed, and reports whether they have.
func (z *zone) setRanges(ranges []netip.Prefix, state func() *mesh.State, hidden func(mesh.Host) bool) bool {
	z.mu.Lock()
	defer z.mu.Unlock()
	if slices.Equal(z.ranges, ranges) {
		return false
	}
	z.ranges = slices.Clone(ranges)
	z.rebuildLocked(state(), hidden)
	return true
}

// rebuildLocked builds a new table from the entries read so far.
func (z *zone) rebuildLocked(st *mesh.State, hidden func(mesh.Host) bool) {
	e := z.empty().Edit()
	for author, h := range z.hosts {
		h.shown(func(k payload.NameKey) {
			if there, overrides := z.overrides[k]; there || !overrides || author != st.Self {
				_ = e.Add(h.record(k, author))
			}
		})
		if author == st.Self {
			for k, there := range z.overrides {
				if there && !k.IsMark() {
					_ = e.Add(h.record(k, author))
				}
			}
		}
		z.rankLocked(e, author, st, hidden)
	}
	z.storeLocked(e.Done())
}

// diff compares the records in a host's oplog with the desired ones. It does not allocate if they match.
func (z *zone) diff(id peer.ID, want map[payload.NameKey]bool) (extra, missing []payload.NameKey) {
	z.mu.Lock()
	defer z.mu.Unlock()
	var have map[payload.NameKey]bool
	if h := z.hosts[id]; h != nil {
		have = h.names
	}
	for k := range have {
		if !want[k] {
			extra = append(extra, k)
		}
	}
	for k := range want {
		if !have[k] {
			missing = append(missing, k)
		}
	}
	return extra, missing
}

// override corrects the table while this host's oplog is behind: it hides the records in without and
// serves those in with. Each call replaces the previous overrides.
func (z *zone) override(id peer.ID, without, with []payload.NameKey) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if len(without)+len(with)+len(z.overrides) == 0 {
		return
	}
	old := z.overrides
	z.overrides = map[payload.NameKey]bool{}
	for _, k := range without {
		z.overrides[k] = false
	}
	for _, k := range with {
		z.overrides[k] = true
	}
	h := z.hosts[id]
	if h == nil {
		h = &zoneHost{}
	}
	e := z.table.Load().Edit()
	edits := 0
	set := func(k payload.NameKey, there bool) {
		switch {
		case k.IsMark():
			return
		case there:
			_ = e.Add(h.record(k, id))
		default:
			e.Remove(h.record(k, id))
		}
		edits++
	}
	for k, there := range z.overrides {
		if was, known := old[k]; !known || was != there {
			set(k, there)
		}
	}
	for k := range old {
		if _, still := z.overrides[k]; !still {
			set(k, !h.gone && h.names[k])
		}
	}
	if edits > 0 {
		z.storeLocked(e.Done())
	}
}

// position returns how far a host's oplog has been read.
func (z *zone) position(id peer.ID) (p replicated.Position) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if h := z.hosts[id]; h != nil {
		p = h.cursor.Position()
	}
	return p
}

// announcedName is a record and the host that announced it.
type announcedName struct {
	payload.NameKey
	Host      peer.ID
	Unhealthy bool
	Bits      uint8 // the length of its subnet; 0 for the default subnet
}

func (h *zoneHost) describe(k payload.NameKey, author peer.ID) announcedName {
	return announcedName{k, author, h.down[k.Container], h.subnets[containerAddr{k.Container, k.Addr}]}
}

// all returns the records of all hosts, sorted by host and name.
func (z *zone) all() []announcedName {
	z.mu.Lock()
	defer z.mu.Unlock()
	var out []announcedName
	for id, h := range z.hosts {
		own := z.last != nil && id == z.last.Self
		h.shown(func(k payload.NameKey) {
			if there, overrides := z.overrides[k]; !own || there || !overrides {
				out = append(out, h.describe(k, id))
			}
		})
		for k, there := range z.overrides {
			if own && there && !h.names[k] && !k.IsMark() {
				out = append(out, h.describe(k, id))
			}
		}
	}
	slices.SortFunc(out, func(a, b announcedName) int {
		if c := a.Host.Compare(b.Host); c != 0 {
			return c
		}
		return a.NameKey.Compare(b.NameKey)
	})
	return out
}

// record converts a key to a table record, with its host, health and subnet.
func (h *zoneHost) record(k payload.NameKey, author peer.ID) dns.Record {
	r := record(k)
	r.Host, r.Down, r.Subnet = author.String(), h.down[k.Container], h.subnets[containerAddr{k.Container, k.Addr}]
	return r
}

// record converts a key to a table record, without the container's metadata.
func record(k payload.NameKey) dns.Record {
	r := dns.Record{Name: k.Name, Owner: k.Owner()}
	switch k.Type {
	case payload.TypeAddr:
		r.Addr = k.Addr
	case payload.TypeSRV:
		r.Port, r.Target = k.Port, k.Data
	case payload.TypeTXT:
		r.Text = k.Data
	case payload.TypeCNAME:
		r.Target = k.Data
	}
	return r
}
