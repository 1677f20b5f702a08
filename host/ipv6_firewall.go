package host

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/internal/dualstack"
)

// The firewall is written for IPv4 only. On a dual-stack host, this file derives an IPv6 twin from each rule and set,
// by mapping every address into the mesh's /96, so the two families cannot drift apart.
//
// The kernel could also look up the last 32 bits of an address in the IPv4 sets. But nft(8) could not load a listing of
// such rules, and addresses outside the /96, which network policies and node mode need, would have no place.

// twinSuffix ends the name of a set's twin.
const twinSuffix = "_v6"

// dualStack returns t with the twins of its rules and sets. A twin set that t already has is kept. If r is zero, t is
// returned unchanged.
func (t table) dualStack(r dualstack.Range) table {
	if !r.IsValid() {
		return t
	}
	has := map[string]bool{}
	for _, s := range t.sets {
		has[s.name] = true
	}
	t.sets, t.chains = slices.Clip(t.sets), slices.Clone(t.chains)
	for _, s := range t.sets {
		if !has[s.name+twinSuffix] && !strings.HasSuffix(s.name, twinSuffix) {
			t.sets = append(t.sets, s.twin(r))
		}
	}
	for i, c := range t.chains {
		t.chains[i].rules = withTwins(r, c.rules...)
	}
	return t
}

// withTwins returns the rules, each followed by its twin if it has one.
func withTwins(r dualstack.Range, rules ...rule) (out []rule) {
	for _, original := range rules {
		out = append(out, original)
		if twin, ok := original.twin(r); ok {
			out = append(out, twin)
		}
	}
	return out
}

// twin returns the set with IPv6 in place of each IPv4 address, and ICMPv6 in place of ICMP.
func (s set) twin(r dualstack.Range) set {
	fields, originals := s.types, s.elements
	s.name, s.types, s.elements = s.name+twinSuffix, twinTypes(s.types), make(map[string]element, len(originals))
	if s.packed != nil {
		fields, s.types[0] = s.packed, nftables.TypeInteger
		s.types[0].Bytes = nftables.MustConcatSetType(twinTypes(s.packed)...).Bytes
	}
	for _, e := range originals {
		e = slices.Clone(e)
		for i := range e {
			e[i].Key, e[i].KeyEnd = twinKey(r, fields, e[i].Key), twinKey(r, fields, e[i].KeyEnd)
		}
		s.put(e...)
	}
	return s
}

func twinTypes(types []nftables.SetDatatype) []nftables.SetDatatype {
	types = slices.Clone(types)
	for i, t := range types {
		if t == nftables.TypeIPAddr {
			types[i] = nftables.TypeIP6Addr
		}
	}
	return types
}

// twinKey translates a key, whose fields are padded to 4 bytes.
func twinKey(r dualstack.Range, fields []nftables.SetDatatype, key []byte) (out []byte) {
	for _, t := range fields {
		field := key[:min(len(key), int(t.Bytes+3)&^3)]
		key = key[len(field):]
		switch {
		case len(field) == 0:
		case t == nftables.TypeIPAddr:
			field = r.Addr(addrOf(field)).AsSlice()
		case t == nftables.TypeInetProto && field[0] == unix.IPPROTO_ICMP:
			field = append([]byte{unix.IPPROTO_ICMPV6}, field[1:]...)
		}
		out = append(out, field...)
	}
	return out
}

// twin returns the rule for IPv6. It returns false for a rule that is not specific to IPv4, for one that uses a part of
// the IPv4 header that IPv6 lacks, and for one about a port of a single address: weft's listeners are IPv4 only, so
// the twin would open the port for some other program.
func (original rule) twin(r dualstack.Range) (rule, bool) {
	t := translation{to: r}
	for _, e := range original.exprs {
		if p, ok := e.(*expr.Payload); ok && p.OperationType == expr.PayloadWrite {
			t.write(p)
		} else {
			t.out = append(t.out, t.expression(e))
		}
	}
	isListener := t.oneAddr && t.port
	return rule{comment: original.comment, exprs: t.out}, r.IsValid() && t.ipv4 && !t.impossible && !isListener
}

// translation is the state of translating one rule, expression by expression.
type translation struct {
	to  dualstack.Range
	out []expr.Any

	loaded field  // by the latest load
	grown  uint32 // by how many words the key in the registers has grown

	ipv4, impossible, oneAddr, port bool // findings so far; see rule.twin
}

// field is what a load has put into a register.
type field int

const (
	otherField field = iota
	familyField
	etherTypeField
	protocolField
	icmpTypeField
	addrField
	maskedAddrField
)

var metaFields = map[expr.MetaKey]field{
	expr.MetaKeyNFPROTO:  familyField,
	expr.MetaKeyPROTOCOL: etherTypeField,
	expr.MetaKeyL4PROTO:  protocolField,
}

// expression returns the twin of the rule's next expression. It never modifies e, which rules may share.
func (t *translation) expression(e expr.Any) expr.Any {
	switch x := e.(type) {
	case *expr.Meta:
		if !x.SourceRegister {
			return meta(x.Key, t.load(metaFields[x.Key], x.Register))
		}
	case *expr.Payload:
		return t.payload(*x)
	case *expr.Ct:
		t.load(otherField, x.Register)
	case *expr.Fib:
		t.load(otherField, x.Register)
	case *expr.Cmp:
		return t.comparison(*x)
	case *expr.Bitwise:
		if y := *x; t.loaded == addrField {
			t.loaded = maskedAddrField
			y.Len, y.Mask, y.Xor = 16, append(bytes.Repeat([]byte{0xff}, 12), x.Mask...), make([]byte, 16)
			return &y
		}
	case *expr.Lookup:
		if y := *x; t.grown > 0 {
			y.SetName += twinSuffix
			return &y
		}
	case *expr.Dynset:
		if y := *x; t.grown > 0 {
			y.SetName += twinSuffix
			return &y
		}
	case *expr.NAT:
		return t.nat(*x)
	case *expr.Reject:
		const hostUnreachable, addrUnreachable6, portUnreachable6 = 1, 3, 4
		if x.Type == unix.NFT_REJECT_ICMP_UNREACH && x.Code == hostUnreachable {
			return &expr.Reject{Type: x.Type, Code: addrUnreachable6}
		} else if x.Type == unix.NFT_REJECT_ICMP_UNREACH {
			return &expr.Reject{Type: x.Type, Code: portUnreachable6}
		}
	}
	return e
}

// load notes a load into a register, and returns the register that the twin uses: the fields of a key move back
// behind each address. The number is the one that the kernel reports.
func (t *translation) load(f field, register uint32) uint32 {
	word := 4 * (register - reg1)
	if register >= unix.NFT_REG32_00 {
		word = register - unix.NFT_REG32_00
	}
	if word == 0 { // a new key
		t.grown = 0
	}
	word += t.grown
	if t.loaded = f; f == addrField {
		t.grown += 3
	}
	if word%4 == 0 {
		return reg1 + word/4
	}
	return unix.NFT_REG32_00 + word
}

func (t *translation) payload(p expr.Payload) expr.Any {
	f, inTransport := otherField, p.Base == expr.PayloadBaseTransportHeader
	switch {
	case p.Base == expr.PayloadBaseNetworkHeader:
		offset, ok := map[uint32]uint32{saddr: saddr6, daddr: daddr6}[p.Offset]
		t.impossible = t.impossible || !ok || p.Len != 4
		f, p.Offset, p.Len = addrField, offset, 16
	case inTransport && p.Offset == quoted+daddr:
		f, p.Offset, p.Len = addrField, quoted+daddr6, 16
	case inTransport && p.Offset == 0 && p.Len == 1:
		f = icmpTypeField
	case inTransport && p.Len == 2:
		t.port = true
	}
	p.DestRegister = t.load(f, p.DestRegister)
	return &p
}

// quoted is the offset of the packet that an ICMP error quotes.
const quoted = 8

// write translates the write of fromQuoted, which is the only one that has a twin.
//
// The ICMPv6 checksum covers the source address, but the nftables library cannot ask for an update of the pseudo-header
// alone. So the same change is also made to the quoted destination, with an update, after preparing it without one.
func (t *translation) write(p *expr.Payload) {
	from, ok := t.out[len(t.out)-1].(*expr.Payload)
	if !ok || from.Base != expr.PayloadBaseTransportHeader || from.Offset != quoted+daddr6 || p.Offset != saddr {
		t.impossible = true
		return
	}
	store := func(base expr.PayloadBase, offset, length, register uint32) *expr.Payload {
		return &expr.Payload{
			OperationType: expr.PayloadWrite, SourceRegister: register, Base: base, Offset: offset, Len: length,
		}
	}
	for _, half := range []uint32{0, 8} { // nft(8) cannot load a listing that copies a whole address there
		t.out = append(t.out, network(saddr6+half, 8, reg2), store(from.Base, from.Offset+half, 8, reg2))
	}
	updating := store(from.Base, from.Offset, 16, reg1)
	updating.CsumType, updating.CsumOffset = expr.CsumTypeInet, 2
	t.out = append(t.out, updating, store(expr.PayloadBaseNetworkHeader, saddr6, 16, reg1))
}

func (t *translation) comparison(c expr.Cmp) expr.Any {
	const packetTooBig6, timeExceeded6 = 2, 3
	replace := func(f field, from []byte, to ...byte) bool {
		matches := t.loaded == f && bytes.Equal(c.Data, from)
		if matches {
			c.Data, t.ipv4 = to, true
		}
		return matches
	}
	switch {
	case t.loaded == addrField || t.loaded == maskedAddrField:
		t.oneAddr = t.oneAddr || t.loaded == addrField
		c.Data = t.to.Addr(addrOf(c.Data)).AsSlice()
	case replace(familyField, []byte{unix.NFPROTO_IPV4}, unix.NFPROTO_IPV6):
	case replace(etherTypeField, []byte{0x08, 0x00}, 0x86, 0xdd):
	case replace(protocolField, []byte{unix.IPPROTO_ICMP}, unix.IPPROTO_ICMPV6):
	case replace(icmpTypeField, []byte{echoRequest}, echoRequest6):
	case replace(icmpTypeField, []byte{timeExceeded}, timeExceeded6):
	case replace(icmpTypeField, []byte{unreachable}, packetTooBig6):
		c.Op = expr.CmpOpLte // ICMPv6 splits it into types 1 and 2
	}
	return &c
}

// nat translates the expressions of natTo.
func (t *translation) nat(n expr.NAT) expr.Any {
	target, ok := t.out[len(t.out)-1].(*expr.Immediate)
	if t.impossible = t.impossible || !ok || n.RegProtoMin != 0; !t.impossible {
		t.out[len(t.out)-1] = &expr.Immediate{Register: reg1, Data: t.to.Addr(addrOf(target.Data)).AsSlice()}
	}
	n.Family = unix.NFPROTO_IPV6
	return &n
}

// ipv6Senders returns the twin of senderSet, which has only the dual-stack addresses, or nothing without IPv6.
func (c *Config) ipv6Senders() []set {
	if !c.IPv6.IsValid() {
		return nil
	}
	var dual Config
	for _, l := range c.Local {
		l.Addrs = slices.DeleteFunc(slices.Clone(l.Addrs), func(a netip.Prefix) bool {
			return !slices.Contains(l.IPv6, c.IPv6.Subnet(a))
		})
		dual.Local = append(dual.Local, l)
	}
	return []set{dual.senderSet().twin(c.IPv6)}
}

// acceptIPv6Senders returns the bridge's rule for ipv6Senders. It admits only unicast from an assigned address. That
// excludes router advertisements and redirects, which need a link-local source, and neighbour discovery, which
// permanent neighbour entries replace.
func (c *Config) acceptIPv6Senders() []rule {
	return withTwins(c.IPv6, newRule("", iifPrefix(vethPrefix), unicastFrame(), senderIn("ip", setSenders), accept))[1:]
}

// withIPv6 makes table inet dual-stack. Rules that are added afterwards, such as those of WireGuard clients, stay IPv4.
func (c *Config) withIPv6(t table) table {
	if !c.IPv6.IsValid() {
		return t
	}
	if c.Node.Enabled {
		// In IPv6, what is outside the mesh includes the control addresses, to which node mode does not apply.
		control := addr6In(daddr6, c.ControlPrefix)
		first := map[string][]rule{
			"input":    {newRule("no other service of the host", iif(Bridge), control, drop)},
			"node-nat": {newRule("", control, accept)},
		}
		for i, ch := range t.chains {
			t.chains[i].rules = slices.Concat(first[ch.name], ch.rules)
		}
		t.sets = append(t.sets, addrSet(setClients, nil).twin(c.IPv6))
	}
	return t.dualStack(c.IPv6)
}
