package userspace

import (
	"encoding/binary"
	"net"
	"net/netip"
	"strconv"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"weft/peer/internal/udpmsg"
)

// origin is a datagram's source and its local destination address. A NAT or firewall on the path would drop
// replies from another address.
type origin struct {
	sockaddr  [sockaddrSize]byte // sockaddr_in or sockaddr_in6
	localAddr [16]byte           // zero: not known
}

// originOf converts an endpoint into the sockaddr that the system calls take. The local address stays unknown.
func originOf(at netip.AddrPort) (o origin) {
	addr := at.Addr().Unmap()
	// Both kinds of sockaddr begin with the family and the port. The address follows at once for IPv4, and after the
	// flow label for IPv6.
	family, addrAt := uint16(unix.AF_INET), 4
	if addr.Is6() {
		family, addrAt = unix.AF_INET6, 8
	}

	binary.NativeEndian.PutUint16(o.sockaddr[:], family)
	binary.BigEndian.PutUint16(o.sockaddr[2:], at.Port())
	copy(o.sockaddr[addrAt:], addr.AsSlice())

	// The zone is the interface of a link-local address, by name or number. Its index goes into sin6_scope_id.
	if zone := addr.Zone(); zone != "" {
		index, err := strconv.Atoi(zone)
		if iface, lookupErr := net.InterfaceByName(zone); err != nil && lookupErr == nil {
			index = iface.Index
		}
		binary.NativeEndian.PutUint32(o.sockaddr[24:], uint32(index))
	}
	return o
}

func (o *origin) isIPv6() bool { return binary.NativeEndian.Uint16(o.sockaddr[:]) == unix.AF_INET6 }

func (o *origin) addrPort() netip.AddrPort {
	port := binary.BigEndian.Uint16(o.sockaddr[2:])
	if o.isIPv6() {
		a := netip.AddrFrom16([16]byte(o.sockaddr[8:24]))
		if n := int(binary.NativeEndian.Uint32(o.sockaddr[24:])); n != 0 {
			a = a.WithZone(strconv.Itoa(n))
			if i, err := net.InterfaceByIndex(n); err == nil {
				a = a.WithZone(i.Name)
			}
		}
		return netip.AddrPortFrom(a, port)
	}
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(o.sockaddr[4:8])), port)
}

// endpoint is a peer's address. It is immutable, except for ignoreSource.
type endpoint struct {
	origin
	sourceControl []byte      // PKTINFO control message that sets the source address; nil: the kernel chooses
	ignoreSource  atomic.Bool // a send from that address has failed, or the peer has stopped answering
}

func newEndpoint(o origin) *endpoint {
	e := &endpoint{origin: o}
	if o.localAddr == [16]byte{} {
		return e
	}

	local := netip.AddrFrom16(o.localAddr)
	if !o.isIPv6() {
		local = netip.AddrFrom4([4]byte(o.localAddr[:4]))
	}
	e.sourceControl = udpmsg.AppendSource(nil, local)
	return e
}
