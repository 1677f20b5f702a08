package host

import (
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// HeldPort is a port on which this process listens in the host's own network namespace.
type HeldPort struct {
	Addr netip.Addr // invalid or "::": all addresses; 0.0.0.0: all IPv4 addresses
	Port uint16
	UDP  bool
}

// portScope is in the inet family, so its key is the packet type, which is "host" for both IP versions.
var portScope = leaseScope{
	what:    "published ports' rules",
	table:   &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName + "-ports"},
	key:     expr.MetaKeyPKTTYPE,
	keyType: nftables.TypePktType,
}

// HoldPorts arranges that new connections and datagrams to these ports are ignored, rather than refused, while
// nothing listens there and for up to 14 s after this process exits. Clients then retry until the next router answers.
// It admits nothing, and the host's firewall still rejects whom it did before. HoldPorts takes the complete list and is
// idempotent. [Host.SuspendPorts], [Host.Stop] and [Host.Remove] end it.
func (h *Host) HoldPorts(ports []HeldPort) error {
	ports = slices.Clone(ports)
	l := &ruleLease{leaseScope: portScope, log: h.log}
	l.write = func(conn *nftables.Conn, renewal rule) { writePortHold(conn, renewal, ports) }
	for _, v := range ipVersions {
		l.sets = append(l.sets, nftables.Set{Name: v.set, KeyType: v.addrType, Size: maxAdmitted})
	}
	return h.portHold.set(ports, l, nftables.WithSockOptions(growBuffers))
}

// SuspendPorts starts the 14 s of [Host.HoldPorts] now. It is for a router that exits to be restarted.
func (h *Host) SuspendPorts() error { return h.portHold.suspend() }

// ipVersion holds what the rules of a hold need to know of IPv4 or IPv6.
type ipVersion struct {
	proto, icmp     string
	set             string // the clients that have just passed the host's firewall
	addrType        nftables.SetDatatype
	saddr, daddr    uint32
	header          uint32 // its length
	protocolAt      uint32 // the offset of the transport protocol in it
	portUnreachable []byte // type and code
}

var ipVersions = []ipVersion{
	{"ip", "icmp", "admitted", nftables.TypeIPAddr, saddr, daddr, 20, 9, []byte{unreachable, 3}},
	{"ip6", "icmpv6", "admitted6", nftables.TypeIP6Addr, saddr6, daddr6, 40, 6, []byte{1, 4}},
}

const (
	// admittedFor need only last until the kernel has answered the packet.
	admittedFor = time.Second
	// maxAdmitted limits each set of clients. Further ones are refused during a restart.
	maxAdmitted = 65535
)

// writePortHold queues the rules of a hold. A port without a listener cannot be told from a firewall's reject rule by
// the error that it sends. So the last chain at the input hook records the clients that the firewall has let through,
// and only the errors for those are dropped.
func writePortHold(conn *nftables.Conn, renewal rule, ports []HeldPort) {
	input := chain{name: "input", hook: nftables.ChainHookInput, priority: afterFilters}
	output := chain{name: "raw", hook: nftables.ChainHookOutput, priority: beforeRaw, rules: []rule{renewal}}
	for _, v := range ipVersions {
		for _, p := range ports {
			if !p.Addr.IsValid() || p.Addr == netip.IPv6Unspecified() || p.Addr.BitLen() == 8*int(v.addrType.Bytes) {
				input.rules, output.rules = append(input.rules, v.admit(p)), append(output.rules, v.silence(p))
			}
		}
	}
	for _, c := range []chain{input, output} {
		conn.AddChain(c.kernel(portScope.table))
		c.fill(conn, portScope.table)
	}
}

// refusal matches the reset that answers a connection request. Those of established connections have a sequence number.
func refusal() match {
	const sequence, flags = 4, 13
	return match{[]string{"tcp"}, slices.Concat(
		transportIs(flags, []byte{flagRST | flagACK}).exprs, transportIs(sequence, make([]byte, 4)).exprs)}
}

// admit records the sender of a datagram or a connection request while the lease lasts.
func (v ipVersion) admit(p HeldPort) rule {
	parts := []match{{needs: []string{v.proto}}}
	if p.UDP {
		parts = append(parts, dport("udp", int(p.Port)))
	} else {
		parts = append(parts, dport("tcp", int(p.Port)), tcpFlags(flagSYN, flagSYN))
	}
	if p.Addr.IsValid() && !p.Addr.IsUnspecified() {
		parts = append(parts, addrIs(v.daddr, p.Addr))
	}
	return newRule("", append(parts, match{nil, []expr.Any{
		meta(portScope.key, reg1), lookup(leaseSet),
		network(v.saddr, v.addrType.Bytes, reg1),
		&expr.Dynset{SrcRegKey: reg1, SetName: v.set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: admittedFor},
	}})...)
}

// silence drops the error with which the kernel refuses a recorded client.
func (v ipVersion) silence(p HeldPort) rule {
	const quoted = 8 // after the ICMP header
	admitted := match{[]string{v.proto}, []expr.Any{network(v.daddr, v.addrType.Bytes, reg1), lookup(v.set)}}
	if !p.UDP {
		return newRule("", sport("tcp", int(p.Port)), refusal(), admitted, discard)
	}
	return newRule("", transportIs(0, v.portUnreachable[:1], v.proto, v.icmp), transportIs(1, v.portUnreachable[1:]),
		transportIs(quoted+v.protocolAt, []byte{unix.IPPROTO_UDP}),
		transportIs(quoted+v.header+2, portBytes(int(p.Port))), admitted, discard)
}
