package oplog

import "weft/peer"

// Source is the path by which entries reach a Replica.
type Source int

const (
	// FromGossip entries were broadcast, and may be late repetitions.
	FromGossip Source = iota + 1
	// FromSync entries were sent by a peer that has compared its digest with this host's.
	FromSync
	// FromDisk entries were stored by an earlier run of this host.
	FromDisk
)

// Origin says where a batch of entries comes from.
type Origin struct {
	Source  Source
	Peer    peer.ID  // the sender, for FromGossip and FromSync
	Request *Request // what this host has requested, for FromSync
}
