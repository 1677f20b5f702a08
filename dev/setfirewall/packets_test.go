package main

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"weft/host"
)

// examples are packets that some rule is about: sender, source, destination, kind, port, and the interface that the
// packet is forced to, or "-" for the host's own routes. A negative port is the source port.
//
// Uniformly random packets would almost never match a rule with five conditions. So each packet is an example with a
// few fields changed, which puts it on either side of those conditions. Add an example for each new rule.
const examples = `
	a         a             b             tcp   80     -
	b         b             a             udp   80     -
	a         a             remote        tcp   80     -
	b         b             remote        udp   80     -
	a         a             nested        udp   80     -
	a         a             unused        udp   80     weftwg
	nested    nested        remote-nested udp   80     -
	nested    apart         a             udp   80     -
	a         a             group         udp   80     -
	a         a             gateway       arp   0      -
	a         a             gateway       udp   53     -
	a         a             docker0       udp   53     -
	a         a             docker0       udp   80     -
	a         a             host          tcp   30082  -
	a         a             gateway       tcp   8500   -
	a         a             gateway       echo  0      -
	a         a             loopback      tcp   80     -
	a         a             lan           tcp   80     -
	a         a             docker        tcp   80     -
	a         a             routed        tcp   80     -
	nested    nested        routed        udp   80     -
	a         a             vip           tcp   80     -
	b         b             vip           udp   80     -
	a         a             empty-vip     tcp   80     -
	a         a             client        udp   80     -
	weftwg    remote        a             tcp   80     -
	weftwg    remote        b             udp   80     -
	weftwg    remote        unused        udp   80     weftwg
	weftwg    remote        client        udp   80     weftwg
	weftwg    remote        node          tcp   80     -
	weftwg    remote        node          tcp   30081  -
	weftwg    remote        lan           tcp   80     -
	weftwg    remote        host          tcp   80     -
	weftwg    client        a             tcp   80     -
	weftwg    client        remote        tcp   80     weftwg
	weftwg    client        nested-client tcp   80     weftwg
	weftwg    client        client        tcp   80     weftwg
	weftwg    client        routed        tcp   80     weftwg
	weftwg    client        client-dns    udp   53     -
	weftwg    nested-client node          tcp   80     -
	weftwg    peer          control       udp   7946   -
	weftwg    peer          control       tcp   6783   -
	weftwg    peer          control       udp   6798   -
	weftwg    peer          control       echo  0      -
	veth0     docker        gateway       udp   53     -
	veth0     docker        docker0       udp   53     -
	veth0     docker        docker0       udp   80     -
	veth0     docker        internet      tcp   80     -
	eth0      lan           host          udp   6783   -
	eth0      lan           host          tcp   30080  -
	eth0      lan           host          tcp   30081  -
	eth0      lan           host          tcp   30082  -
	eth0      lan           gateway       udp   53     -
	eth0      remote        host          tcp   80     -
	eth0      overlap       host          tcp   80     -
	eth0      lan           a             tcp   80     -
	eth0      lan           docker        tcp   80     -
	weftx     remote        docker        tcp   80     -
	weftx     lan           remote        tcp   80     eth0
	weftx     lan6          control       udp   6796   -
	eth0      peer          host6         udp   80     -
	eth0      peer          lan6          udp   80     docker0
	eth0      lan6          peer          udp   80     docker0
	wefthost  remote        host          tcp   80     -
	wefthost  remote        docker        tcp   80     -
	root      host          lan           tcp   80     -
	root      host          a             tcp   80     docker0
	root      node          a             tcp   80     weft
	root      node          remote        udp   6783   weftwg
	root      node          remote        tcp   80     weftwg
	root      node          unused        tcp   80     weftwg
	root      gateway       a             udp   -53    weft
	root      docker0       a             udp   -53    weft
	root      docker0       docker        udp   -53    -
	root      docker0       docker        udp   -80    -
	root      gateway       client        udp   -53    weftwg
	user      gateway       a             tcp   -8500  weft
	user      gateway       docker        tcp   -8500  -
	user      gateway       gateway       tcp   -8500  -
	root      gateway       a             error 0      weft
	root      host          remote        error 0      weftwg
	root      host          remote        error 0      wefthost
	root      host          remote        expired 0    wefthost
	root      host          overlap       error 0      eth0
	root      host          a             expired 0    eth0
	root      vip           a             tcp   -80    weft
	root      control       peer          udp   -6796  weftwg
	user      control       peer          tcp   80     weftwg
	root      control       lan6          udp   80     weftx
	root      host6         peer          udp   80     eth0
	user      control       control       udp   6798   -
	user      control       control       udp   6799   -
	user      control       control       tcp   6783   -
	user      gateway       gateway       udp   80     -
	user      remote        host          udp   80     -
	user      peer          control       udp   6796   -
	eth0      control       control       udp   6796   -
	eth0      control       host6         tcp   30081  -
	veth0     a             gateway       udp   53     -
	eth0      a             host-end      udp   80     -
	eth0      a             node          udp   80     wefthost
	user      gateway       a             udp   -253   weft
`

var (
	senders = []string{"a", "b", "nested", "vwestray", "stray", "weftwg", "wefthost", "weftx", "eth0", "veth0", "root", "user"}
	// exits has the interface to which each value of the TOS field, divided by 4, routes a packet.
	exits = []string{"-", "lo", host.Bridge, host.Tunnel, "wefthost", "weftx", "eth0", "docker0"}
	kinds = []string{"tcp", "tcp", "udp", "udp", "ack", "echo", "error", "expired", "sctp", "fragment", "short", "arp"}
	ports = []int{53, 80, 6783, 6796, 6798, 6799, 7946, 8500}
)

type packet struct {
	sender, exit, kind string
	from, to           netip.AddrPort
	mac                int    // 0: the usual addresses; otherwise see frame
	quoted             []byte // by an ICMP error
	isReply            bool
}

func (p packet) String() string {
	return fmt.Sprintf("%s from %v to %v, sent by %s, forced to %s, MAC variant %d", p.kind, p.from, p.to, p.sender, p.exit, p.mac)
}

// generator produces packets from a seed.
type generator struct {
	*rand.Rand
	examples  []string
	addrs     []netip.Addr
	ephemeral uint16   // every flow has its own port, because NAT would resolve a collision at random
	replies   []packet // to recent packets
}

func newGenerator(seed uint64) *generator {
	return &generator{
		Rand:      rand.New(rand.NewPCG(seed, 0)),
		examples:  strings.Split(strings.TrimSpace(examples), "\n"),
		addrs:     slices.SortedFunc(maps.Values(addrs), netip.Addr.Compare),
		ephemeral: 32768,
	}
}

func pick[T any](g *generator, from []T) T { return from[g.IntN(len(from))] }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g *generator) next() packet {
	if len(g.replies) > 0 && g.oneIn(2) {
		p := g.replies[0]
		g.replies = g.replies[1:]
		g.varyPath(&p)
		return p
	}

	var p packet
	var fromName, toName string
	var port int
	if _, err := fmt.Sscan(pick(g, g.examples), &p.sender, &fromName, &toName, &p.kind, &port, &p.exit); err != nil {
		panic(err)
	}

	g.varyPath(&p)
	from, to := g.varyAddr(addrs[fromName]), g.varyAddr(addrs[toName])
	if from.Is6() || to.Is6() || g.oneIn(4) {
		from, to = twin(from), twin(to)
	}
	switch {
	case g.oneIn(8):
		p.kind = pick(g, kinds)
	case p.kind == "udp" && g.oneIn(3):
		p.kind = "tcp"
	}
	if g.oneIn(8) {
		port = pick(g, ports) * pick(g, []int{1, -1})
	}

	g.ephemeral++
	p.from, p.to = netip.AddrPortFrom(from, g.ephemeral), netip.AddrPortFrom(to, uint16(port))
	if port < 0 {
		p.from, p.to = netip.AddrPortFrom(from, uint16(-port)), netip.AddrPortFrom(to, g.ephemeral)
	}

	cause := packet{kind: "udp", exit: "-", from: p.to, to: p.from}
	if from.Is4() {
		cause.to = netip.AddrPortFrom(addrs[pick(g, []string{"unused", "lan", "vip"})], g.ephemeral)
	}
	p.quoted = cause.ip()
	return p
}

func (g *generator) varyPath(p *packet) {
	if g.oneIn(6) {
		p.sender = pick(g, senders)
	}
	if g.oneIn(6) {
		p.exit = pick(g, exits)
	}
	if g.oneIn(8) {
		p.mac = 1 + g.IntN(3)
	}
}

func (g *generator) varyAddr(a netip.Addr) netip.Addr {
	if g.oneIn(8) {
		return pick(g, g.addrs)
	}
	return a
}

func twin(a netip.Addr) netip.Addr {
	if a.Is6() {
		return a
	}
	return meshRange.Addr(a)
}

// observe may prepare a reply to p, or an error about it, from where it has arrived and after any rewrites.
func (g *generator) observe(p packet, path []event) {
	// A reply to a reply could collide with the first flow.
	if len(path) == 0 || p.isReply || g.oneIn(2) {
		return
	}
	last := path[len(path)-1]
	replyKind, ok := map[string]string{"tcp": "synack", "udp": "udp"}[p.kind]
	arrived := strings.HasPrefix(last.what, "input") || strings.HasPrefix(last.what, "postrouting")
	if !ok || !arrived {
		return
	}

	headers := []byte(last.headers)
	addrsAt, size := 12, 4
	if p.from.Addr().Is6() {
		addrsAt, size = 8, 16
	}
	end := func(i int) netip.AddrPort {
		a, _ := netip.AddrFromSlice(headers[addrsAt+i*size:][:size])
		return netip.AddrPortFrom(a, binary.BigEndian.Uint16(headers[addrsAt+2*size+2*i:]))
	}

	reply := packet{sender: last.out, exit: "-", kind: replyKind, from: end(1), to: end(0), quoted: headers, isReply: true}
	if g.oneIn(4) {
		reply.kind = "error"
	}
	if slices.Contains(exits, path[0].in) {
		reply.exit = path[0].in
	}
	switch last.out {
	case host.Bridge:
		reply.sender = pick(g, containers[:2]).name
	case "docker0":
		reply.sender = "veth0"
	}
	if !slices.Contains(senders, reply.sender) {
		reply.sender = "root"
	}
	g.replies = append(g.replies, reply)
}

func (p packet) tos() int { return 4 * slices.Index(exits, p.exit) }

// testTTL tells the test's packets from those that the kernel sends in response.
const testTTL = 200

// transport returns the protocol and what follows the IP header. Nothing verifies its checksum.
func (p packet) transport() (proto byte, portPair []byte) {
	const syn, ack = 0x02, 0x10
	portPair = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, p.from.Port()), p.to.Port())
	icmp := func(type4, type6 byte, rest ...byte) (byte, []byte) {
		if p.from.Addr().Is6() {
			return unix.IPPROTO_ICMPV6, append([]byte{type6, 0, 1, 1}, rest...)
		}
		return unix.IPPROTO_ICMP, append([]byte{type4, 0, 1, 1}, rest...)
	}
	tcp := func(acknowledged, flags byte) (byte, []byte) {
		return unix.IPPROTO_TCP, append(portPair, 0, 0, 0, 1, 0, 0, 0, acknowledged, 6<<4, flags, 0xff, 0, 1, 1, 0, 0,
			2, 4, 0x23, 0) // an MSS that needs clamping, which changes the checksum
	}

	switch p.kind {
	case "tcp":
		return tcp(0, syn)
	case "synack":
		return tcp(2, syn|ack)
	case "ack":
		return tcp(2, ack)
	case "short":
		return unix.IPPROTO_TCP, portPair[:2]
	case "echo":
		id := max(p.from.Port(), p.to.Port())
		return icmp(8, 128, byte(id>>8), byte(id), 0, 1)
	case "error":
		return icmp(3, 1, append(make([]byte, 4), p.quoted...)...)
	case "expired":
		return icmp(11, 3, append(make([]byte, 4), p.quoted...)...)
	case "sctp":
		return unix.IPPROTO_SCTP, append(portPair, make([]byte, 8)...)
	}
	return unix.IPPROTO_UDP, append(portPair, 0, 8, 1, 1)
}

// ip encodes the packet from its IP header on.
func (p packet) ip() []byte {
	proto, payload := p.transport()
	ends := slices.Concat(p.from.Addr().AsSlice(), p.to.Addr().AsSlice())
	tos := byte(p.tos())
	id := max(p.from.Port(), p.to.Port())
	if p.from.Addr().Is6() {
		return slices.Concat([]byte{0x60 | tos>>4, tos << 4, 0, 0, 0, byte(len(payload)), proto, testTTL}, ends, payload)
	}

	header := slices.Concat([]byte{0x45, tos, 0, byte(20 + len(payload)), byte(id >> 8), byte(id), 0, 0, testTTL, proto, 0, 0}, ends)
	if p.kind == "fragment" {
		header[7] = 1
	}

	var sum uint32
	for word := range slices.Chunk(header, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(header[10:], ^uint16(sum%0xffff))
	return append(header, payload...)
}

// frame encodes the packet as an Ethernet frame from one MAC address to another, unless p.mac changes one of them.
func (p packet) frame(from, to net.HardwareAddr) []byte {
	switch {
	case p.mac == 1:
		from = macOf("b")
	case p.mac == 2:
		to = macOf("b")
	case p.mac == 3 || p.to.Addr().IsMulticast():
		to = net.HardwareAddr{1, 0, 0x5e, 1, 1, 1}
	}

	switch {
	case p.from.Addr().Is6():
		return slices.Concat(to, from, []byte{0x86, 0xdd}, p.ip())
	case p.kind == "arp":
		return slices.Concat(to, from, []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1},
			from, p.from.Addr().AsSlice(), make([]byte, 6), p.to.Addr().AsSlice())
	}
	return slices.Concat(to, from, []byte{8, 0}, p.ip())
}

// macOf returns the MAC address of a sender.
func macOf(sender string) net.HardwareAddr {
	for _, c := range containers {
		if c.name == sender {
			mac, _ := net.ParseMAC(c.mac)
			return mac
		}
	}
	return net.HardwareAddr{2, 0, 0, 0, 0, 9}
}
