package host

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// A UDP server that listens on all addresses usually lets the route choose the source of its replies. A container on
// several networks has only one route to PublicSource, so it replies from its first address, even if it was asked at
// another. Conntrack would not recognize that reply. So the firewall remembers at which address each flow has reached
// such a container, and gives the replies that source before conntrack sees them.

const (
	// mapOwners leads from each address of a container that has several to its first one, which identifies it.
	mapOwners = "owners"
	// mapAskedAt leads from (container, server's port, client's port) to the address at which that flow arrives.
	mapAskedAt = "asked-at"
)

// publicFlowTimeout is how long the kernel remembers an idle UDP flow of a public client. It must outlast the two
// minutes for which a published port keeps the flow.
const publicFlowTimeout = 130 * time.Second

// ownerSets returns mapOwners if the main table has it.
func (c *Config) ownerSets() []nft.Set {
	if len(c.Publishers) == 0 {
		return nil
	}

	owners := nft.NewSet(mapOwners, false, nftables.TypeIPAddr)
	owners.Data = nftables.TypeClassID // nft(8) loads no other type into the priority
	for _, l := range c.Containers {
		for _, a := range l.Addrs {
			if len(l.Addrs) > 1 {
				owners.Put(nftables.SetElement{Key: a.Addr().AsSlice(), Val: l.Addrs[0].Addr().AsSlice()})
			}
		}
	}
	return []nft.Set{owners}
}

// withReplySources adds the rules that correct the source of UDP replies to the main table.
func (c *Config) withReplySources(inet nft.Table) nft.Table {
	askedAt := nft.NewSet(mapAskedAt, false, nftables.TypeClassID, nftables.TypeInetService, nftables.TypeInetService)
	// The size allows for eight servers whose clients have used all ports within the timeout.
	askedAt.Data, askedAt.Dynamic, askedAt.Size, askedAt.Timeout = nftables.TypeIPAddr, true, 1<<18, publicFlowTimeout
	inet.Sets = slices.Concat(inet.Sets, c.ownerSets(), []nft.Set{askedAt})

	const sport, dport = 0, 2
	request, reply := udpEnds{nft.Daddr, dport, sport}, udpEnds{nft.Saddr, sport, dport}
	restoreSource := nft.MatchOf(append(reply.loadKey(), nft.LookupValue(mapAskedAt), nft.SetAddr(nft.Saddr))...)
	prependRules(inet.Chains, map[string][]nft.Rule{"prerouting": {
		nft.NewRule("", toPublicSource, nft.Iif(Bridge), reply.findOwner(), restoreSource,
			reply.record(unix.NFT_DYNSET_OP_UPDATE)),
	}})

	// An update only renews an entry, so a flow's first packet deletes that of an earlier flow with the same ports.
	// Until that packet has left, conntrack has not confirmed the flow. The constants are IPS_CONFIRMED and
	// NFT_DYNSET_OP_DELETE.
	const confirmed, deleteEntry = 1 << 3, 2
	isFirst := nft.MatchOf(&expr.Ct{Key: expr.CtKeySTATUS, Register: nft.Reg1},
		nft.Mask(binary.NativeEndian.AppendUint32(nil, confirmed)...), nft.Equal(0, 0, 0, 0))
	inet.Chains = append(inet.Chains, nft.Chain{
		Name:     "public-flows",
		Hook:     nftables.ChainHookPostrouting,
		Priority: afterFilters, // NAT may have changed the client's port
		Rules: []nft.Rule{
			nft.NewRule("", fromPublicSource, isFirst, request.findOwner(), request.record(deleteEntry)),
			nft.NewRule("", fromPublicSource, request.findOwner(), request.record(unix.NFT_DYNSET_OP_UPDATE)),
		},
	})
	return inet
}

// udpEnds has the offsets of a flow's fields in the headers of one of its directions.
type udpEnds struct{ serverAddr, serverPort, clientPort uint32 }

// findOwner matches the datagrams of a server in mapOwners, and parks the result in the packet's priority, for the same
// reason as pinChain does.
func (e udpEnds) findOwner() nft.Match {
	return nft.MatchFor("udp", nft.Network(e.serverAddr, 4, nft.Reg1), nft.LookupValue(mapOwners), setPriority)
}

// loadKey loads the key of mapAskedAt. It must follow findOwner.
func (e udpEnds) loadKey() []expr.Any {
	return []expr.Any{
		nft.Meta(expr.MetaKeyPRIORITY, nft.Reg1),
		nft.Payload(expr.PayloadBaseTransportHeader, e.serverPort, 2, nft.AfterWord),
		nft.Payload(expr.PayloadBaseTransportHeader, e.clientPort, 2, nft.AfterWord+1),
	}
}

// record applies an operation to the flow's entry in mapAskedAt.
func (e udpEnds) record(operation uint32) nft.Match {
	return nft.MatchOf(append(e.loadKey(), nft.Network(e.serverAddr, 4, nft.Reg2),
		&expr.Dynset{SrcRegKey: nft.Reg1, SrcRegData: nft.Reg2, SetName: mapAskedAt, Operation: operation})...)
}
