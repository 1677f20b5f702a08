package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	miekg "github.com/miekg/dns"
)

var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// maxClientServers is MAXNS of glibc and musl.
const maxClientServers = 3

// ClientServers returns the DNS servers that a C library queries, given the content of its
// resolv.conf(5).
func ClientServers(resolvConf []byte) []netip.Addr {
	servers := parseResolvConf(resolvConf)
	if len(servers) == 0 {
		return []netip.Addr{localhost}
	}
	return servers[:min(len(servers), maxClientServers)]
}

// QueryAddrs sends one query for the IPv4 addresses of a fully qualified name over a connected UDP
// socket, and waits until ctx's deadline. A negative answer is an empty result. After an error, a C
// library would try its next server.
func QueryAddrs(ctx context.Context, conn net.Conn, fqdn string) ([]netip.Addr, error) {
	query := new(miekg.Msg).SetQuestion(fqdn, miekg.TypeA)
	reply, _, err := new(miekg.Client).ExchangeWithConnContext(ctx, query, &miekg.Conn{Conn: conn})
	if err != nil {
		return nil, err
	}
	if isErrorReply(reply) {
		return nil, fmt.Errorf("response code %s", miekg.RcodeToString[reply.Rcode])
	}

	return answerAddrs(reply), nil
}

// answerAddrs returns the addresses of the A records in a reply's answer section.
func answerAddrs(reply *miekg.Msg) (addrs []netip.Addr) {
	for _, rr := range reply.Answer {
		if a, ok := rr.(*miekg.A); ok {
			if addr, ok := netip.AddrFromSlice(a.A); ok {
				addrs = append(addrs, addr.Unmap())
			}
		}
	}
	return addrs
}
