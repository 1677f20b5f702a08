package host

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// connection holds the two ends of a flow. Its methods for conntrack assume TCP.
type connection struct{ client, server netip.AddrPort }

func (c connection) reversed() connection { return connection{c.server, c.client} }

func (c connection) isValid() bool { return c.client.IsValid() && c.server.IsValid() }

// establishedTimeout is the kernel's default for nf_conntrack_tcp_timeout_established.
const establishedTimeout = 5 * 24 * time.Hour

// createEntry creates a conntrack entry without NAT for a TCP connection, unless either direction has one. state is one
// of nl.TCP_CONNTRACK_*. netlink.ConntrackCreate cannot set the flags that this needs.
func (c connection) createEntry(state uint8, timeout time.Duration) error {
	// From linux/netfilter/nf_conntrack_common.h and nf_conntrack_tcp.h.
	const seenReply, assured, confirmed = 1 << 1, 1 << 2, 1 << 3
	const closeInit, beLiberal = 1 << 2, 1 << 3

	// Window tracking is liberal, because the sequence numbers and window scales are unknown.
	flags := byte(beLiberal)
	if state == nl.TCP_CONNTRACK_CLOSE {
		// This flag lets a new connection from the same port replace the entry.
		flags |= closeInit
	}

	info := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO, nil)
	tcp := info.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO_TCP, nil)
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_STATE, []byte{state})
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, []byte{flags, flags}) // value and mask
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_FLAGS_REPLY, []byte{flags, flags})

	// The entry is marked as having seen a reply and as assured, like that of a connection after its handshake.
	family := uint8(nl.GetIPFamily(c.client.Addr().AsSlice()))
	req := conntrackRequest(family, nl.IPCTNL_MSG_CT_NEW, unix.NLM_F_ACK|unix.NLM_F_CREATE|unix.NLM_F_EXCL)
	req.AddData(c.tupleAttr(nl.CTA_TUPLE_ORIG))
	req.AddData(c.reversed().tupleAttr(nl.CTA_TUPLE_REPLY))
	req.AddData(nl.NewRtAttr(nl.CTA_STATUS, nl.BEUint32Attr(seenReply|assured|confirmed)))
	req.AddData(nl.NewRtAttr(nl.CTA_TIMEOUT, nl.BEUint32Attr(uint32(timeout/time.Second))))
	req.AddData(info)
	if _, err := req.Execute(unix.NETLINK_NETFILTER, 0); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("create the conntrack entry from %v to %v: %w", c.client, c.server, err)
	}
	return nil
}

// tupleAttr encodes the addresses and TCP ports as the netlink attribute CTA_TUPLE_ORIG or CTA_TUPLE_REPLY.
func (c connection) tupleAttr(kind int) *nl.RtAttr {
	tuple := nl.NewRtAttr(unix.NLA_F_NESTED|kind, nil)

	ip := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil)
	src, dst := nl.CTA_IP_V4_SRC, nl.CTA_IP_V4_DST
	if c.client.Addr().Is6() {
		src, dst = nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	ip.AddRtAttr(src, c.client.Addr().AsSlice())
	ip.AddRtAttr(dst, c.server.Addr().AsSlice())

	proto := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_PROTO, nil)
	proto.AddRtAttr(nl.CTA_PROTO_NUM, []byte{unix.IPPROTO_TCP})
	proto.AddRtAttr(nl.CTA_PROTO_SRC_PORT, nft.PortBytes(int(c.client.Port())))
	proto.AddRtAttr(nl.CTA_PROTO_DST_PORT, nft.PortBytes(int(c.server.Port())))
	return tuple
}
