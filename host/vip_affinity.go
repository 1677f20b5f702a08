package host

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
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

func affinitySet(services []Service) nft.Set {
	s := nft.AddrSet(setAffinity, nil)
	for _, service := range services {
		if service.Affinity {
			s.Put(nftables.SetElement{Key: service.Addr.AsSlice()})
		}
	}
	return s
}

func pinMap() nft.Set {
	s := nft.NewSet(mapPins, false, nftables.TypeIPAddr, nftables.TypeIPAddr)
	s.Data, s.Dynamic = nftables.TypeIPAddr, true
	return s
}

var setPriority = &expr.Meta{Key: expr.MetaKeyPRIORITY, Register: nft.Reg1, SourceRegister: true}

// pinChain returns the chain that translates a connection to the backend to which its client is pinned, and first pins
// a new client to a random one. The chain returns if there is no backend, or no room for the pin.
func pinChain() nft.Chain {
	// mapPins maps a client and a virtual IP to a backend.
	toPinned := nft.NewRule("", nft.MatchFor("ip",
		nft.Network(nft.Saddr, 4, nft.Reg1),
		nft.Network(nft.Daddr, 4, nft.AfterWord),
		nft.LookupValue(mapPins)), toBackend)
	rules := []nft.Rule{toPinned}

	// nft 1.0.6 crashes when it lists a rule that stores the result of a lookup directly. So the chosen backend is
	// parked in the packet's priority, which forwarding overwrites anyway, and is loaded from there.
	//
	// Without a pin, pick a backend as the chain pick does, and store it. Only the first addition has an effect, so
	// concurrent first connections agree.
	for n := uint32(MaxBackends); n > 0; n-- {
		rules = append(rules, nft.NewRule("", randomBackend(n), nft.MatchOf(
			setPriority,
			nft.Network(nft.Saddr, 4, nft.Reg1),
			nft.Network(nft.Daddr, 4, nft.AfterWord),
			nft.Meta(expr.MetaKeyPRIORITY, nft.Reg2),
			&expr.Dynset{
				SrcRegKey:  nft.Reg1,
				SrcRegData: nft.Reg2,
				SetName:    mapPins,
				Operation:  unix.NFT_DYNSET_OP_ADD,
			})))
	}

	// Clear the priority, and look up the pin again, now that it exists.
	resetPriority := nft.MatchOf(nft.Constant(make([]byte, 4)), setPriority)
	return nft.Chain{Name: "pin", Rules: append(rules, nft.NewRule("", resetPriority), toPinned)}
}

// prunePins removes the pins whose backend is no longer healthy or whose client is gone. It reports whether that took
// a transaction.
func (h *Host) prunePins(c Config) (changed bool, err error) {
	if !c.balancing.usesAffinity() || len(c.balancing.replicaAddrs()) == 0 {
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

	local := c.localSubnets()
	return h.keepPins(func(client, virtual, backend netip.Addr) bool {
		return local[client].IsValid() && healthy[[2]netip.Addr{virtual, backend}]
	})
}

// removeReleasedPins removes the pins whose client or backend has released its address. prunePins misses those if the
// next holder has already taken the same role.
func (h *Host) removeReleasedPins(released func(netip.Addr) bool) error {
	if c := h.lastConfig; c == nil || !c.balancing.usesAffinity() || len(c.balancing.replicaAddrs()) == 0 {
		return nil
	}
	_, err := h.keepPins(func(client, _, backend netip.Addr) bool { return !released(client) && !released(backend) })
	return err
}

// keepPins removes the pins for which keep is false. It reports whether that took a transaction.
func (h *Host) keepPins(keep func(client, virtual, backend netip.Addr) bool) (changed bool, err error) {
	// The pins are read from the kernel, whose rules create them. have gets all of them, and want those that stay.
	have, want := emptyServiceTable, emptyServiceTable
	have.Sets, want.Sets = []nft.Set{pinMap()}, []nft.Set{pinMap()}
	pins, err := nft.NewConn().GetSetElements(pinMap().Kernel(have.ID()))
	if err != nil {
		return false, fmt.Errorf("list elements of map %s: %w", mapPins, err)
	}

	for _, e := range pins {
		// The key consists of the client and the virtual IP, and the value is the backend.
		e = nftables.SetElement{Key: e.Key, Val: e.Val}
		have.Sets[0].Put(e)
		if keep(addrOf(e.Key[:4]), addrOf(e.Key[4:]), addrOf(e.Val)) {
			want.Sets[0].Put(e)
		}
	}

	if len(want.Sets[0].Elements) >= maxPins {
		h.log.Warn("too many clients for weft.balance.affinity; further ones get random replicas", "limit", maxPins)
	}
	return h.tables.Change(want, have.Kernel())
}
