package report

// IPAMState says whether this host can allocate addresses. Programs decide by its code.
type IPAMState struct {
	Code    IPAMCode `json:"Code"`
	Message string   `json:"Message"`
	Hint    string   `json:"Hint,omitempty"` // what to do
}

// IPAMCode identifies the state of the address allocator. Codes are stable.
type IPAMCode string

// The allocator's states.
const (
	IPAMReady             IPAMCode = "ready"
	IPAMIdle              IPAMCode = "idle"    // it has no addresses, and needs none yet
	IPAMPriming           IPAMCode = "priming" // it is requesting its first addresses
	IPAMOff               IPAMCode = "off"
	IPAMAwaitingBootstrap IPAMCode = "awaiting-bootstrap"
	IPAMAwaitingSeeds     IPAMCode = "awaiting-seeds"
	IPAMAwaitingConsensus IPAMCode = "awaiting-consensus"
	IPAMAwaitingPeer      IPAMCode = "awaiting-peer" // to confirm a possibly stale state file
	IPAMUnknownContainers IPAMCode = "unknown-containers"
	IPAMOwnersUnreachable IPAMCode = "owners-unreachable"
	IPAMExhausted         IPAMCode = "exhausted"
)

// Blocked reports whether containers get no addresses in this state, although they should.
func (c IPAMCode) Blocked() bool {
	return c != IPAMReady && c != IPAMIdle && c != IPAMPriming && c != IPAMOff
}

// String renders the state as `weft status` and IPAM.Status show it.
func (s IPAMState) String() string {
	if s.Hint == "" {
		return s.Message
	}
	return s.Message + " - " + s.Hint
}

// SetState sets StatusDetail, and renders Status from it.
func (i *IPAM) SetState(s IPAMState) { i.StatusDetail, i.Status = s, s.String() }
