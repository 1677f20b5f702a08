package host

import "weft/host/internal/nft"

// chainUnused gets the forwarded packets for an address in setPart that no container has.
const chainUnused = "unused"

// noContainer is the reason under which Dropped counts those packets.
const noContainer = "no container has it"

// unusedChain returns the chain that rejects packets for an unused address. A new TCP connection gets a reset, because
// the kernel sends each client only one ICMP error a second.
//
// An established connection gets only that error, which it survives. Its other end may still run on another host: the
// host that creates a mesh owns the whole range until the others have claimed their containers' addresses.
func unusedChain() nft.Chain {
	return nft.Chain{
		Name: chainUnused,
		Rules: []nft.Rule{
			// Other networks, and senders that the access rules deny, must not learn that a container has stopped.
			nft.NewRule(noContainer,
				nft.PairIn(nft.Daddr, nft.Daddr, setStopped), pairNotIn(nft.Daddr, nft.Saddr, setStopped), nft.Drop),
			// A reset comes from the packet's destination. In a network that overlaps the mesh, it could not be told
			// from one of the host's own, and for a source outside the mesh, it would leave unencrypted.
			nft.NewRule(noContainer, nft.TCPFlags(nft.FlagSYN, nft.FlagSYN), fromMeshAddr,
				notFromOwnNetwork, notToOwnNetwork, nft.Reset),
			nft.NewRule(noContainer, nft.Refuse),
		},
	}
}

// onReset returns the rule that applies an action to the resets of unusedChain. Its lookup in setMesh also makes
// openToHost remove it.
func onReset(action nft.Match) nft.Rule {
	return nft.NewRule("", nft.TCPFlags(nft.FlagRST, nft.FlagRST), nft.AddrIn(nft.Saddr, setPart),
		notFromOwnNetwork, toMeshAddr, action)
}
