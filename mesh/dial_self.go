package mesh

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"

	"weft/internal/bools"
)

// A host behind 1:1 NAT often cannot dial its own public address, so it would never find itself in a peer list. But
// the hello of a client says which address it has dialled. A target that does not answer, and at whose address a
// member has reached this host, is presumed to be this host.
//
// Such an address may lead to other hosts too, as that of a load balancer does. electCreator allows for that.

// maxDialled is how many dialled addresses are kept. A host has few.
const maxDialled = 16

// dialledAddr is an address at which a session has reached this host.
type dialledAddr struct {
	at        netip.AddrPort
	forwarded bool // a NAT or a proxy has changed it on the way
}

var forwardedValue = []byte{1}

// recordDialledAddr stores the address that the client of a session has dialled. It is kept on disk, because the client
// need not dial again after a quick restart.
func (m *members) recordDialledAddr(l *link, at netip.AddrPort) {
	// An address in the tunnel, or one that a record could not have, says nothing about how other hosts reach this one.
	if l.viaTunnel || checkEndpoint(at, m.meshID) != nil {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	addr := dialledAddr{at: at, forwarded: at != l.sess.LocalAddr()}
	if slices.Contains(m.dialledAddrs, addr) {
		return
	}

	// The address may be listed with the other flag. If the list is still full without it, the oldest address goes.
	m.dialledAddrs = slices.DeleteFunc(m.dialledAddrs, func(a dialledAddr) bool { return a.at == at })
	if len(m.dialledAddrs) >= maxDialled {
		m.disk.remove(bucketMesh, dialledKey(m.dialledAddrs[0].at), maybeOnDisk)
		m.dialledAddrs = m.dialledAddrs[1:]
	}

	m.dialledAddrs = append(m.dialledAddrs, addr)
	m.disk.put(bucketMesh, dialledKey(at), []byte{byte(bools.Int(addr.forwarded))}, maybeOnDisk)
}

// loadDialledLocked decodes the output of recordDialledAddr.
func (m *members) loadDialledLocked(meta map[string][]byte) {
	for key, value := range meta {
		text, ok := strings.CutPrefix(key, keyDialled)
		if !ok {
			continue
		}
		if at, err := netip.ParseAddrPort(text); err == nil {
			m.dialledAddrs = append(m.dialledAddrs, dialledAddr{at: at, forwarded: bytes.Equal(value, forwardedValue)})
		}
	}
}

func dialledKey(at netip.AddrPort) string { return keyDialled + at.String() }

// wasDialledLocked reports whether sessions have reached this host at all of a name's addresses of one family. One
// address is not enough, since a name may list several hosts. One family is, since a client uses the first that works.
func (m *members) wasDialledLocked(addrs []netip.AddrPort) bool {
	allDialled := make(map[bool]bool) // by Is4
	for _, at := range addrs {
		dialled := slices.ContainsFunc(m.dialledAddrs, func(a dialledAddr) bool { return a.at == at })
		soFar, seen := allDialled[at.Addr().Is4()]
		allDialled[at.Addr().Is4()] = dialled && (soFar || !seen)
	}
	return allDialled[true] || allDialled[false]
}

// presumeSelfLocked marks a target as this host if it has never answered and a member has reached this host there. It
// reports whether it did. The target keeps its schedule, so another host that answers there ends the presumption.
func (d *dialler) presumeSelfLocked(t *target) bool {
	unanswered := t.peer.IsZero() && reasonOf(t.err) == Unreachable
	if !unanswered || !d.members.wasDialledLocked(t.resolved) {
		return false
	}
	t.state, t.err, t.selfMatch = TargetSelf, nil, matchPresumed
	return true
}

// selfMatch is how certain it is that a target in TargetSelf leads only to this host.
type selfMatch int

const (
	matchOwn       selfMatch = iota // the address is this host's own
	matchForwarded                  // this host has reached itself there, through a NAT or a load balancer
	matchPresumed                   // only other hosts have reached it there
)

// classifySelfLocked decides, after an attempt, how certain it is that a target leads only to this host. ownAddrs is
// the result of countOwnAddresses.
//
// A pass-through load balancer changes no address: each backend accepts the shared one as local, but does not advertise
// it. A host's own name may resolve to unadvertised addresses too, so one advertised address is enough.
func (d *dialler) classifySelfLocked(t *target, ownAddrs int) selfMatch {
	if ownAddrs == 0 {
		return matchForwarded
	}
	isForwarded := func(a dialledAddr) bool { return a.forwarded && slices.Contains(t.resolved, a.at) }
	if ownAddrs < len(t.resolved) && slices.ContainsFunc(d.members.dialledAddrs, isForwarded) {
		return matchForwarded
	}
	return matchOwn
}

// countOwnAddresses counts the addresses that this host advertises or has on loopback. They are its own, even if no
// session succeeded there. Two cases are usual: Debian resolves the host's name to 127.0.1.1, where nothing listens
// if the router is bound to one address; and an address in front of a NAT often cannot be dialled from behind it.
func (d *dialler) countOwnAddresses(addrs []netip.AddrPort) (n int) {
	own := d.ownEndpoints()
	for _, a := range addrs {
		if (a.Addr().IsLoopback() && int(a.Port()) == d.opts.Port) || slices.Contains(own, a) {
			n++
		}
	}
	return n
}
