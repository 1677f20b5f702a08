package peer

import (
	"errors"
	"net"
	"net/netip"
)

// Knock sends an ICMPv6 echo request through the tunnel to each of the given control addresses. It does not wait
// for replies, which show up in the counters of Status. It requires root.
//
// Deprecated: Use [RoundTrips], which also measures the RTT.
func Knock(from netip.Addr, to ...netip.Addr) error {
	conn, err := net.ListenIP("ip6:ipv6-icmp", &net.IPAddr{IP: from.AsSlice()})
	if err != nil {
		return err
	}
	defer conn.Close()

	// The kernel fills in the checksum of this echo request (RFC 4443, section 4.1).
	request := []byte{128, 0, 0, 0, 0, 0, 0, 0}
	var errs []error
	for _, a := range to {
		_, err := conn.WriteToIP(request, &net.IPAddr{IP: a.AsSlice()})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
