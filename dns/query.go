package dns

import (
	"bytes"
	"encoding/binary"
	"net/netip"

	miekg "github.com/miekg/dns"
)

// query holds the parts of a class IN query that affect the answer, what is known about its client, and scratch space.
// The fast paths reuse one value for many queries, so that they do not allocate.
type query struct {
	id               uint16
	name             []byte // wire form, in its original case
	lowerName        []byte // the same in lower case
	qtype            uint16
	recursionDesired bool
	checkingDisabled bool
	hasEDNS          bool
	dnssecOK         bool
	maxReplySize     int // the largest reply that the client accepts, in bytes

	subnets      []netip.Prefix // the client's mesh addresses, each with its subnet's length; empty if unknown
	project      string         // its Compose project, if any
	orderedAddrs []netip.Prefix // its addresses on Docker networks of the mesh, in Docker's order
	bestSubnets  []netip.Prefix // set by selectBestSubnets
	ownSubnets   []netip.Prefix // see Client.ownSubnets
	// confined and isolated are as in Options.
	confined, isolated bool
	// networks are the client's Docker networks, if it is intercepted. hasLinks is set if any of them has links.
	networks    []clientNetwork
	hasLinks    bool
	viaLink     bool // set by the lookup: the name has resolved as a link alias
	viaTasks    bool // set by the lookup: the name has resolved as tasks.NAME
	viaNetwork  bool // set by the lookup: the name has resolved on one network, as NAME.NETWORK or a link
	contested   bool // set by the lookup: another project's records were withheld
	scratchNode node // holds a filtered copy of a node: see Table.visiblePart
	nameBuf     [maxName + 2]byte
	pickBuf     [24]pickedEntry
}

// parse is the fast path for the common query: one class IN question, optionally with EDNS. It returns false
// for anything else, which is left to miekg/dns. q refers to packet afterwards.
func (q *query) parse(packet []byte) bool {
	// The shortest query has the root name, a type and a class.
	const minLen = headerLen + 1 + 4
	if len(packet) < minLen {
		return false
	}
	// Bytes 2 and 3 have the flags, the opcode and the RCODE. Only RD, AD and CD may be set, which also rules out
	// responses, and any opcode but QUERY.
	if packet[2]&^flagRecursionDesired != 0 || packet[3]&^(flagAuthenticData|flagCheckingDisabled) != 0 {
		return false
	}

	// Bytes 4 to 11 count the sections. There must be one question, no answer or authority records, and at most one
	// additional record.
	additionalCount := packet[11]
	if packet[5] != 1 || packet[4]|packet[6]|packet[7]|packet[8]|packet[9]|packet[10] != 0 || additionalCount > 1 {
		return false
	}

	// Skip the labels of the name, each a length byte and that many characters. A compression pointer looks like a
	// label that is too long. Without its final zero, a name has at most maxName+1 bytes. That zero, the type and the
	// class take 5 more, which must be in the packet.
	off := headerLen
	for {
		labelLen := int(packet[off])
		if labelLen == 0 {
			break
		}
		off += 1 + labelLen
		if labelLen > maxLabel || off > headerLen+maxName+1 || off+5 > len(packet) {
			return false
		}
	}
	off++

	q.id = binary.BigEndian.Uint16(packet)
	q.recursionDesired = packet[2]&flagRecursionDesired != 0
	q.checkingDisabled = packet[3]&flagCheckingDisabled != 0
	q.name = packet[headerLen:off]
	q.lowerName = appendLower(q.nameBuf[:0], q.name)
	q.qtype = binary.BigEndian.Uint16(packet[off:])
	// Meta types, such as AXFR and TSIG, are not ordinary. ANY is.
	if binary.BigEndian.Uint16(packet[off+2:]) != miekg.ClassINET || !isOrdinaryType(q.qtype) {
		return false
	}
	off += 4

	// Without EDNS, nothing may follow the question, and a UDP reply is limited to 512 bytes.
	q.hasEDNS, q.dnssecOK, q.maxReplySize = false, false, miekg.MinMsgSize
	if additionalCount == 0 {
		return off == len(packet)
	}

	// The additional record must be an OPT record of version 0 that fills the rest of the packet. It has the root name,
	// the type, the client's UDP size, the extended RCODE, the version, the flags and the length of its options.
	opt := packet[off:]
	if len(opt) < optLen || opt[0] != 0 || binary.BigEndian.Uint16(opt[1:]) != miekg.TypeOPT {
		return false
	}
	extendedRcode, version := opt[5], opt[6]
	if extendedRcode|version != 0 {
		return false
	}
	optionsLen := int(binary.BigEndian.Uint16(opt[9:]))
	if len(opt) != optLen+optionsLen || !optionsAreFramed(opt[optLen:]) {
		return false
	}

	q.hasEDNS, q.dnssecOK = true, opt[7]&flagDNSSECOK != 0
	q.maxReplySize = min(max(miekg.MinMsgSize, int(binary.BigEndian.Uint16(opt[3:]))), maxUDP)
	return true
}

// isOrdinaryType reports whether qtype is a data type or ANY.
func isOrdinaryType(qtype uint16) bool {
	return qtype != miekg.TypeNone && qtype != miekg.TypeOPT && (qtype < 128 || qtype > 254)
}

// optionsAreFramed reports whether EDNS options are well framed. Their content is ignored: none affects the
// answer (RFC 6891, 6.1.2).
func optionsAreFramed(options []byte) bool {
	for len(options) > 0 {
		if len(options) < 4 {
			return false
		}
		n := 4 + int(binary.BigEndian.Uint16(options[2:]))
		if len(options) < n {
			return false
		}
		options = options[n:]
	}
	return true
}

// parseSlow is parse for the valid queries that only miekg/dns can read.
func (q *query) parseSlow(packet []byte, udp bool) bool {
	req := new(miekg.Msg)
	if req.Unpack(packet) != nil || req.Opcode != miekg.OpcodeQuery || validateQuery(req) != miekg.RcodeSuccess ||
		!q.fromMsg(req, udp) {
		return false
	}
	// The name must not be compressed, because callers expect the type right behind it.
	return bytes.HasPrefix(packet[headerLen:], q.name)
}

// fromMsg is parse for a message that miekg/dns has unpacked. It returns false if the name is invalid.
func (q *query) fromMsg(req *miekg.Msg, udp bool) bool {
	n, err := miekg.PackDomainName(req.Question[0].Name, q.nameBuf[:], 0, nil, false)
	if err != nil {
		return false
	}

	q.id, q.recursionDesired, q.checkingDisabled = req.Id, req.RecursionDesired, req.CheckingDisabled
	q.name = bytes.Clone(q.nameBuf[:n])
	q.lowerName = appendLower(q.nameBuf[:0], q.name)
	q.qtype = req.Question[0].Qtype

	opt := req.IsEdns0()
	q.hasEDNS, q.dnssecOK = opt != nil, opt != nil && opt.Do()
	q.maxReplySize = replySize(req, udp)
	return true
}
