package endpoints

import "net/netip"

// Request is what Docker reveals when it requests an address.
type Request struct {
	Wanted netip.Addr   // from --ip; invalid for any address
	Range  netip.Prefix // from --ip-range; invalid for the whole subnet
	Name   string       // the container's name; empty before Docker 29
}

// Kept is an address that weft keeps for a container while that is not on the network.
type Kept struct {
	Addr      netip.Addr
	Container string // its ID; empty for the reservation of a start that was abandoned
	Name      string // its last known name
	Network   string
	Static    bool // it was once requested explicitly
}

// Listed is a container in Docker's list. One that is being removed does not count as listed.
type Listed struct {
	Name    string
	Running bool // Docker has not finished cleaning up after its process
	// Networks has an entry for each network that the container is connected to, by ID: the address from --ip, or
	// the zero value.
	Networks map[string]netip.Addr
}

// isEntitledTo reports whether the container is still entitled to the address that is kept for it.
func (l Listed) isEntitledTo(k Kept) bool {
	static, connected := l.Networks[k.Network]
	// The container may have been reconnected with another address.
	if static.IsValid() || k.Static {
		return static == k.Addr
	}
	return connected
}

// Match selects the kept addresses that a request may get. Those in ifStarting qualify only if Docker is starting their
// container, which it does not say. listed is Docker's list of containers by ID, or nil if that is unavailable.
//
// A container gets its own address back. A request for a specific address also gets that of a container that was
// removed or disconnected, because weft may not have heard of that yet: Docker reports nothing when it disconnects a
// stopped container.
func (r Request) Match(kept []Kept, listed map[string]Listed) (certain, ifStarting []Kept) {
	for _, k := range kept {
		switch r.eligibilityFor(k, listed) {
		case always:
			certain = append(certain, k)
		case whileStarting:
			ifStarting = append(ifStarting, k)
		case never:
		}
	}
	return certain, ifStarting
}

// eligibility is when a request may get a kept address.
type eligibility int

const (
	never eligibility = iota
	whileStarting
	always
)

// eligibilityFor decides whether Docker's request for an address may get one that weft keeps for a container, its
// owner, while that is off the network. listed is Docker's list of containers by ID, or nil if Docker does not respond.
func (r Request) eligibilityFor(kept Kept, listed map[string]Listed) eligibility {
	owner, isListed := listed[kept.Container]

	// A request with --ip can get only that address. The owner has first claim while Docker shows that it needs it.
	if r.Wanted.IsValid() {
		switch {
		case r.Wanted != kept.Addr:
			return never
		case isListed && owner.isEntitledTo(kept):
			return r.matchOwner(owner)
		}
		return always
	}

	// Any other request gets the address only if it comes from the owner, and the address is within its --ip-range.
	if r.Range.IsValid() && !r.Range.Contains(kept.Addr) {
		return never
	}
	if listed == nil {
		return r.matchStoredOwner(kept)
	}

	// It is not from an owner that has left the network, nor from one that has --ip and would have asked for that.
	staticIP, connected := owner.Networks[kept.Network]
	if !connected || staticIP.IsValid() {
		return never
	}
	return r.matchOwner(owner)
}

// matchStoredOwner decides whether a request without --ip is for the owner of a kept address, by what weft has stored
// about that container. It is used while Docker does not respond, as during its own start.
func (r Request) matchStoredOwner(kept Kept) eligibility {
	hasOwner := kept.Container != ""
	// An owner that once had --ip probably still has, and would have asked for that address. But it may have been
	// reconnected without, so a request that names its container is judged by the name.
	ruledOutAsStatic := kept.Static && r.Name == ""
	if !hasOwner || ruledOutAsStatic {
		return never
	}
	return r.matchOwner(Listed{Name: kept.Name})
}

// matchOwner decides whether the request is for that container.
func (r Request) matchOwner(owner Listed) eligibility {
	switch {
	case r.Name != "" && r.Name == owner.Name:
		return always
	case r.Name == "" && (r.Wanted.IsValid() || !owner.Running): // a running one may be reconnecting with --ip
		return whileStarting
	}
	return never
}
