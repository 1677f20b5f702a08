package host

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// With client affinity, the kernel pins a client to a random backend at its first connection, and weft only removes
// pins. They therefore outlive the router. Hashing the client's address would need no state, but would move clients
// whenever a replica is added.

const (
	setAffinity = "affinity" // virtual IPs with client affinity
	mapPins     = "pins"     // (client, virtual IP) to backend
	maxPins     = 65535      // the kernel's limit for a dynamic set
)

func hasAffinity(s Service) bool { return s.Affinity }

func (b *balancing) usesAffinity() bool {
	return b != nil && slices.ContainsFunc(b.services, hasAffinity)
}

func affinitySet(services []Service) set {
	s := addrSet(setAffinity, nil)
	for _, service := range services {
		if service.Affinity {
			s.put(nftables.SetElement{Key: service.Addr.AsSlice()})
		}
	}
	return s
}

func pinMap() set {
	s := newSet(mapPins, false, nftables.TypeIPAddr, nftables.TypeIPAddr)
	s.data, s.dynamic = nftables.TypeIPAddr, true
	return s
}

// pinChain translates to the client's pinned backend. It returns if there is no backend, or no room for the pin.
func pinChain() chain {
	toPinned := newRule("", match{[]string{"ip"}, []expr.Any{
		network(saddr, 4, reg1),
		network(daddr, 4, afterWord),
		&expr.Lookup{SourceRegister: reg1, DestRegister: reg1, IsDestRegSet: true, SetName: mapPins},
	}}, toBackend)
	rules := []rule{toPinned}
	// The backend passes through the packet's priority, which forwarding overwrites anyway, because nft 1.0.6 crashes
	// when it lists a rule that stores the result of a lookup directly.
	setPriority := &expr.Meta{Key: expr.MetaKeyPRIORITY, Register: reg1, SourceRegister: true}
	// As in the chain pick. Only the first addition has an effect, so concurrent first connections agree.
	for n := uint32(MaxBackends); n > 0; n-- {
		rules = append(rules, newRule("", randomBackend(n), match{nil, []expr.Any{
			setPriority,
			network(saddr, 4, reg1),
			network(daddr, 4, afterWord),
			meta(expr.MetaKeyPRIORITY, reg2),
			&expr.Dynset{SrcRegKey: reg1, SrcRegData: reg2, SetName: mapPins, Operation: unix.NFT_DYNSET_OP_ADD},
		}}))
	}
	resetPriority := match{nil, []expr.Any{&expr.Immediate{Register: reg1, Data: make([]byte, 4)}, setPriority}}
	return chain{name: "pin", rules: append(rules, newRule("", resetPriority), toPinned)}
}

// prunePins removes the pins whose backend is no longer healthy or whose client is gone. It reports whether that took
// a transaction.
func (h *Host) prunePins(c Config) (changed bool, err error) {
	if !c.balancing.usesAffinity() || len(c.balancing.tracked()) == 0 {
		return false, nil
	}
	healthy := map[[2]netip.Addr]bool{}
	for _, s := range c.balancing.services {
		if s.Affinity {
			for _, backend := range slices.Concat(s.Backends, s.Standby) {
				healthy[[2]netip.Addr{s.Addr, backend}] = true
			}
		}
	}
	local := c.subnets()
	return h.keepPins(func(client, virtual, backend netip.Addr) bool {
		return local[client].IsValid() && healthy[[2]netip.Addr{virtual, backend}]
	})
}

// keepPins removes all other pins.
func (h *Host) keepPins(keep func(client, virtual, backend netip.Addr) bool) (changed bool, err error) {
	have, want := emptyServiceTable, emptyServiceTable
	have.sets, want.sets = []set{pinMap()}, []set{pinMap()}
	pins, err := newNft().GetSetElements(pinMap().kernel(have.id()))
	if err != nil {
		return false, fmt.Errorf("list elements of map %s: %w", mapPins, err)
	}
	for _, e := range pins {
		e = nftables.SetElement{Key: e.Key, Val: e.Val}
		have.sets[0].put(e)
		if keep(addrOf(e.Key[:4]), addrOf(e.Key[4:]), addrOf(e.Val)) {
			want.sets[0].put(e)
		}
	}
	if len(want.sets[0].elements) >= maxPins {
		h.log.Warn("too many clients for weft.balance.affinity; further ones get random replicas", "limit", maxPins)
	}
	return h.tables.change(want, have.kernel())
}
