package report

// The states of a [Connection] and of a [Target].
const (
	StateConnecting  = "connecting"
	StateEstablished = "established"
	StateRetrying    = "retrying" // no host has answered yet
	StateFailed      = "failed"   // it was established, and is lost
)

// The states of a [Peer].
const (
	PeerAlive   = "alive"
	PeerFailed  = "failed"
	PeerLeft    = "left"   // it has announced its stop
	PeerUnseen  = "unseen" // this router has not heard from it since it started
	PeerEvicted = "evicted"
)
