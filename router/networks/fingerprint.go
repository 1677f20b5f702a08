package networks

import (
	"hash/maphash"
	"maps"
	"net/netip"
)

// Computing a selection takes milliseconds on a host with hundreds of networks, and most reconciliations change none of
// its inputs. This file tells when the last one still holds.

// IsCurrent reports whether a reconciliation would find nothing to change in the networks: the last selection is final
// for its inputs, these are still the same, and no network is waiting to give up its subnet.
func (t *Tracker) IsCurrent() bool {
	if !t.isSettled.Load() {
		return false
	}
	registry, membersKnown := t.liveRegistry()
	return t.fingerprint(registry, membersKnown, t.local.Addresses()) == t.Fingerprint()
}

// Fingerprint identifies the inputs of the last selection.
func (t *Tracker) Fingerprint() uint64 { return t.current.Load().fingerprint }

// Invalidate has the next reconciliation compute a selection even if no input has changed.
func (t *Tracker) Invalidate() { t.isSettled.Store(false) }

// fingerprint hashes all that updateNetworks and Yielding read, apart from the last state. It leaves out the addresses
// that cannot change that state.
func (t *Tracker) fingerprint(registry Registry, membersKnown bool, addresses []Address) uint64 {
	st, last := t.opts.State.Mesh(), t.current.Load()
	subnets, unassigned := t.local.Subnets()
	sum := hashSet("flags", [...]bool{membersKnown, t.opts.Stale()}) +
		hashSet("space", [...]netip.Prefix{t.addresses.Range(), t.addresses.DefaultSubnet(), st.Genesis.Subnet}) +
		hashSet("in use", t.announced.InUse()...) + hashSet("local", subnets...) + hashSet("local", unassigned...) +
		hashSet("own", registry[t.opts.Self]...)

	// Former members count too, because they are still refused.
	networks, uses, occupied := t.networkSet.All(st), t.useSet.All(st), t.occupiedSet.All(st)
	for _, h := range st.Hosts {
		if h.Self {
			continue
		}
		_, isMember := registry[h.ID]
		sum += hashSet(h.ID,
			hashSet("flags", [...]bool{isMember, ChecksNames(h)}),
			hashSet("networks", networks[h.ID]...),
			hashSet("uses", uses[h.ID]...),
			hashSet("occupied", occupied[h.ID]...))
	}

	for _, a := range addresses {
		if !last.ignores(a) {
			sum += hashSet("address", a)
		}
	}
	return sum
}

// seed is secret, so that no peer can announce networks whose hashes collide.
var seed = maphash.MakeSeed()

// hashSet hashes some values, whatever their order. The tag says what they are.
func hashSet[Tag, T comparable](tag Tag, values ...T) (sum uint64) {
	for _, v := range values {
		sum += maphash.Comparable(seed, v)
	}
	return maphash.Comparable(seed, [...]uint64{maphash.Comparable(seed, tag), sum})
}

// ignores reports whether s is the same with and without an address. That holds for the usual Docker container: its
// subnet has no name or only that of one local Docker network, and no other network lies around its address.
func (s *state) ignores(a Address) bool {
	subnet := a.Addr.Masked()
	if !a.OnDocker || a.Moved || (s.networkBySubnet[subnet].Name != "" && len(s.local[subnet]) != 1) {
		return false
	}

	for bits := subnet.Bits() + 1; bits <= a.Addr.Addr().BitLen(); bits++ {
		if _, isInside := s.networkBySubnet[netip.PrefixFrom(a.Addr.Addr(), bits).Masked()]; isInside {
			return false
		}
	}
	return true
}

// repeats reports whether s has resulted from the same inputs as the state before it, and passes on the same to the
// next. A selection builds on the last one, so a change may take several to settle.
//
// The exemptions of nested subnets depend on every address, and on what each host has in use. They are rare, so a state
// that has considered them is never final.
func (s *state) repeats(last *state) bool {
	return s.fingerprint == last.fingerprint && s.refusals.blocked == nil && maps.Equal(s.history, last.history) &&
		maps.Equal(s.networkBySubnet, last.networkBySubnet) && maps.Equal(s.networkByAddr, last.networkByAddr)
}
