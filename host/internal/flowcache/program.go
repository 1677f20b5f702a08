package flowcache

import (
	"slices"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// Offsets in an entry. The first 32 bytes are its key, which the programs build on the stack in the same layout.
const (
	entryAddrs   = 0  // 8 bytes: source and destination address
	entryPorts   = 8  // 8 bytes: both ports, the protocol, the DSCP, and whether it is UDP with GSO
	entryOrigin  = 16 // 12 bytes: the MAC addresses on arrival
	entryArrival = 28 // 4 bytes: the interface on arrival
	entryExpires = 32 // 8 bytes: monotonic time in nanoseconds
	entryMACs    = 40 // 12 bytes: the MAC addresses on departure; zero for the tunnel
	entryLink    = 52 // 4 bytes: the interface on departure
	entryEpoch   = 56 // 4 bytes
	entryTicket  = 60 // 2 bytes; never zero
	entryLargest = 62 // 2 bytes: the largest segment to redirect; zero until the entry is complete
	entrySize    = 64

	keySize    = entryExpires
	stackKey   = -keySize
	stackIndex = stackKey - 4
	stackSYN   = stackIndex - 4 // 4 bytes: nonzero if the packet is TCP with the SYN flag
)

// Offsets in struct __sk_buff of linux/bpf.h.
const (
	skbLen     = 0
	skbMark    = 8
	skbIfindex = 40
	skbTCIndex = 44 // carries the ticket from ingress to egress
	skbData    = 76
	skbDataEnd = 80
	skbGSOSize = 176
)

// Offsets from the start of an IPv4 header without options.
const (
	ipVersion  = 0
	ipTOS      = 1
	ipLength   = 2
	ipFragment = 6
	ipTTL      = 8
	ipProtocol = 9
	ipChecksum = 10
	ipAddrs    = 12
	ipEnd      = 20
	udpEnd     = ipEnd + 8
	tcpOffset  = ipEnd + 12
	tcpFlags   = ipEnd + 13
	tcpEnd     = ipEnd + 20
)

// Results of a tc program, from linux/pkt_cls.h.
const (
	actContinue = -1 // TC_ACT_UNSPEC; TC_ACT_OK would overwrite the ticket, and skip other filters
	actDrop     = 2
)

// Registers that survive calls. R0 to R5 are scratch registers, arguments and results.
const (
	skb     = asm.R6
	entry   = asm.R7
	segment = asm.R8 // the size of the IP packet or, with GSO, of each of its segments
	frame   = asm.R9 // the packet's first byte
)

// Scratch registers that jumpIfFree sets for claimEntry. No kernel helper may be called between the two.
const now, currentEpoch = asm.R0, asm.R3

type code = asm.Instructions

// ingressProgram returns the eBPF program that lets the packets of a known flow skip the kernel's routing and
// firewalls.
//
// A flow hashes to one entry of the cache. Its first packet claims that entry, by writing the flow's key and a random
// number, the ticket. The packet takes the normal path, with the ticket in its tc_index field. If it gets through, the
// egress program sees the ticket and completes the entry, by recording where the packet went. So the cases are:
//
//	the entry is free, or another flow's and incomplete   claim it, set the ticket, pass
//	it is another flow's and complete                     pass
//	it is incomplete, or the packet is a SYN or too big   set the ticket, pass
//	otherwise                                             redirect to the recorded interface
//
// To pass is to leave the packet to the kernel. Any fragment may jump to "pass" for a packet that it cannot handle.
// Besides stackKey and stackSYN, which parsePacket sets, four registers carry values:
//
//	skb       the packet's context
//	frame     the packet's first byte, from parsePacket
//	segment   the packet's length or, with GSO, that of each segment, from parsePacket
//	entry     the flow's entry, from findEntry
func (c *Cache) ingressProgram(from Link) code {
	const largest = asm.R4 // survives compareKey

	return slices.Concat(
		code{
			asm.Mov.Reg(skb, asm.R1),
			asm.Mov.Imm(asm.R0, 0),
			// The ticket is cleared, because a container can send any ticket.
			asm.StoreMem(skb, skbTCIndex, asm.R0, asm.Word),
		},
		parsePacket(from),
		onlyLiveTTL(from),
		onlyUnicast(from),
		// The key also holds where the packet has come from, so that another container cannot use the entry.
		storeMACs(from, asm.RFP, stackKey+entryOrigin),
		copyValue(asm.RFP, stackKey+entryArrival, skb, skbIfindex, asm.Word),
		c.findEntry(),
		c.jumpIfFree("claim"),
		// This is zero while the entry is incomplete, so that no packet fits.
		code{asm.LoadMem(largest, entry, entryLargest, asm.Half)},
		compareKey(keySize, "other flow"),
		code{
			// The kernel must check a larger packet against the MTU.
			asm.JGT.Reg(segment, largest, "ticket"),
			// All firewalls must see every SYN.
			asm.LoadMem(asm.R1, asm.RFP, stackSYN, asm.Word),
			asm.JNE.Imm(asm.R1, 0, "ticket"),
		},
		verifyChecksum(from),
		redirect(from),

		// redirect has exited, so only jumps lead here. Each of these labels falls through to the next. Another flow
		// keeps a complete entry, but loses an incomplete one.
		withLabel("other flow", code{asm.JNE.Imm(largest, 0, "pass")}),
		withLabel("claim", c.claimEntry()),
		withLabel("ticket", code{
			asm.LoadMem(asm.R0, entry, entryTicket, asm.Half),
			asm.StoreMem(skb, skbTCIndex, asm.R0, asm.Word),
		}),
		withLabel("pass", exit(actContinue)),
	)
}

// egressProgram returns the program that completes the entry of a packet that has the firewall's mark and the entry's
// ticket. It stores where the packet leaves and how large it is, and never changes the packet.
func (c *Cache) egressProgram(to Link) code {
	return slices.Concat(
		code{
			asm.Mov.Reg(skb, asm.R1),
			asm.LoadMem(asm.R0, skb, skbMark, asm.Word),
			asm.JNE.Imm(asm.R0, Mark, "pass"),
			asm.LoadMem(asm.R0, skb, skbTCIndex, asm.Word),
			asm.JEq.Imm(asm.R0, 0, "pass"),
		},
		parsePacket(to),
		c.findEntry(),
		code{
			// The ticket differs if the entry was claimed again while the packet was passing the firewall.
			asm.LoadMem(asm.R0, skb, skbTCIndex, asm.Word),
			asm.LoadMem(asm.R1, entry, entryTicket, asm.Half),
			asm.JNE.Reg(asm.R0, asm.R1, "pass"),
		},
		// Another firewall may have rewritten the packet.
		compareKey(entryOrigin, "pass"),
		storeMACs(to, entry, entryMACs),
		copyValue(entry, entryLink, skb, skbIfindex, asm.Word),
		code{
			// A SYN is tiny, so its entry admits the size that every path carries instead.
			asm.LoadMem(asm.R0, asm.RFP, stackSYN, asm.Word),
			asm.JEq.Imm(asm.R0, 0, "complete"),
			asm.Mov.Imm(segment, MinMTU),
		},
		withLabel("complete", code{asm.StoreMem(entry, entryLargest, segment, asm.Half)}),
		withLabel("pass", exit(actContinue)),
	)
}

// parsePacket returns code that reads a packet's headers. It overwrites R0, R1 and R3 to R5, and sets:
//
//	frame      register: a pointer to the packet's first byte
//	segment    register: the length of the IP packet or, with GSO, of each of its segments
//	stackSYN   on the stack: nonzero for a TCP SYN
//	stackKey   on the stack: the addresses and ports in the flow's cache key
//
// Only unfragmented TCP and UDP over IPv4 without options is cached. For any other packet, and for a TCP FIN or RST,
// the code jumps to "pass", which leaves the packet to the kernel.
//
// The key's word at entryPorts has, from its high end: the UDP GSO flag (bit 48), the protocol (8 bits), the DSCP (8
// bits) and both ports (32 bits).
func parsePacket(link Link) code {
	const plainIPv4, fragmentBits, dscpBits = 0x45, 0x3fff, 0xfc
	const fin, syn, rst = 0x01, 0x02, 0x04
	const udpGSOFlag = 1 << 8 // just above the protocol
	const keyWord, headerLen, gsoSize = asm.R3, asm.R4, asm.R5

	// A Link's value is the length of its link-layer header, and so the offset of the IP header.
	ip := int16(link)
	return slices.Concat(
		loadFrame(ip+udpEnd, "pass"),
		code{
			asm.LoadMem(asm.R0, frame, ip+ipVersion, asm.Byte),
			asm.JNE.Imm(asm.R0, plainIPv4, "pass"),
			asm.LoadMem(asm.R0, frame, ip+ipFragment, asm.Half),
			asm.HostTo(asm.BE, asm.R0, asm.Half),
			asm.JSet.Imm(asm.R0, fragmentBits, "pass"),
			asm.LoadMem(segment, frame, ip+ipLength, asm.Half),
			asm.HostTo(asm.BE, segment, asm.Half),
			asm.LoadMem(asm.R0, skb, skbLen, asm.Word),
			asm.Sub.Imm(asm.R0, int32(ip)),
			asm.JNE.Reg(asm.R0, segment, "pass"), // truncated or padded

			// Start the word with the protocol. gsoSize is zero unless the kernel will split the packet into segments.
			asm.LoadMem(keyWord, frame, ip+ipProtocol, asm.Byte),
			asm.LoadMem(gsoSize, skb, skbGSOSize, asm.Word),
			asm.JEq.Imm(keyWord, unix.IPPROTO_TCP, "tcp"),
			asm.JNE.Imm(keyWord, unix.IPPROTO_UDP, "pass"),
			asm.StoreImm(asm.RFP, stackSYN, 0, asm.Word),
			asm.JEq.Imm(gsoSize, 0, "key"),
			// If this UDP carries a tunnel, its segments have inner headers that are not counted below. The flag gives
			// such packets their own entry, so that their size is never compared with that of an ordinary packet.
			asm.Or.Imm(keyWord, udpGSOFlag),
			asm.Mov.Imm(headerLen, udpEnd),
			asm.Ja.Label("gso"),
		},
		withLabel("tcp", loadFrame(ip+tcpEnd, "pass")),
		code{
			asm.LoadMem(asm.R0, frame, ip+tcpFlags, asm.Byte),
			asm.JSet.Imm(asm.R0, fin|rst, "pass"),
			asm.And.Imm(asm.R0, syn),
			asm.StoreMem(asm.RFP, stackSYN, asm.R0, asm.Word),
			asm.JEq.Imm(gsoSize, 0, "key"),
			// The TCP data offset, in the upper four bits, counts 32-bit words.
			asm.LoadMem(headerLen, frame, ip+tcpOffset, asm.Byte),
			asm.RSh.Imm(headerLen, 4),
			asm.LSh.Imm(headerLen, 2),
			asm.Add.Imm(headerLen, ipEnd),
		},
		withLabel("gso", code{
			// With GSO, each segment has the headers and up to the GSO size of payload.
			asm.Mov.Reg(segment, headerLen),
			asm.Add.Reg(segment, gsoSize),
		}),
		withLabel("key", code{
			// Shift the DSCP and then both ports into the word.
			asm.LoadMem(asm.R0, frame, ip+ipTOS, asm.Byte),
			asm.And.Imm(asm.R0, dscpBits),
			asm.LSh.Imm(keyWord, 8),
			asm.Or.Reg(keyWord, asm.R0),
			asm.LoadMem(asm.R0, frame, ip+ipEnd, asm.Word),
			asm.LSh.Imm(keyWord, 32),
			asm.Or.Reg(keyWord, asm.R0),
			asm.StoreMem(asm.RFP, stackKey+entryPorts, keyWord, asm.DWord),
		}),
		copyValue(asm.RFP, stackKey+entryAddrs, frame, ip+ipAddrs, asm.DWord),
	)
}

// onlyLiveTTL jumps to "pass" if the TTL expires at this hop, which the kernel must answer with an ICMP error.
func onlyLiveTTL(link Link) code {
	ip := int16(link) // the length of the link-layer header
	return code{asm.LoadMem(asm.R0, frame, ip+ipTTL, asm.Byte), asm.JLE.Imm(asm.R0, 1, "pass")}
}

// onlyUnicast jumps to "pass" for a multicast or broadcast frame. With br_netfilter those get the mark too, but they
// have several receivers.
func onlyUnicast(link Link) code {
	const groupBit = 1
	if link == Tunnel {
		return nil
	}
	return code{asm.LoadMem(asm.R0, frame, 0, asm.Byte), asm.JSet.Imm(asm.R0, groupBit, "pass")}
}

// findEntry sets entry from a multiplicative hash of the key's addresses and ports.
func (c *Cache) findEntry() code {
	const multiplier = 0x61c8864680b583eb // 2^64 divided by the square of the golden ratio
	return code{
		asm.LoadImm(asm.R2, multiplier, asm.DWord),
		asm.LoadMem(asm.R0, asm.RFP, stackKey+entryAddrs, asm.DWord),
		asm.Mul.Reg(asm.R0, asm.R2),
		// The bytes are swapped, because the product's low bits depend on few of the input's.
		asm.HostTo(asm.BE, asm.R0, asm.DWord),
		asm.LoadMem(asm.R1, asm.RFP, stackKey+entryPorts, asm.DWord),
		asm.Xor.Reg(asm.R0, asm.R1),
		asm.Mul.Reg(asm.R0, asm.R2),
		asm.RSh.Imm(asm.R0, 64-tableBits),
		// The hash's top bits are the index. The lookup takes a pointer to it, so it goes on the stack.
		asm.StoreMem(asm.RFP, stackIndex, asm.R0, asm.Word),
		asm.LoadMapPtr(asm.R1, c.entryMap.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, stackIndex),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "pass"),
		asm.Mov.Reg(entry, asm.R0),
	}
}

// jumpIfFree jumps to free if the entry has expired, or is from before a flush, which starts a new epoch. It sets now
// and currentEpoch, and overwrites the other scratch registers.
func (c *Cache) jumpIfFree(free string) code {
	return code{
		asm.FnKtimeGetCoarseNs.Call(), // sets now
		asm.LoadMapValue(currentEpoch, c.epochMap.FD(), 0),
		asm.LoadMem(currentEpoch, currentEpoch, 0, asm.Word),
		asm.LoadMem(asm.R1, entry, entryExpires, asm.DWord),
		asm.JGE.Reg(now, asm.R1, free),
		asm.LoadMem(asm.R1, entry, entryEpoch, asm.Word),
		asm.JNE.Reg(currentEpoch, asm.R1, free),
	}
}

// compareKey jumps to differs unless the entry starts with the first n bytes of the key. It uses R1 and R2.
func compareKey(n int16, differs string) (out code) {
	for i := int16(0); i < n; i += 8 {
		out = append(out,
			asm.LoadMem(asm.R1, asm.RFP, stackKey+i, asm.DWord),
			asm.LoadMem(asm.R2, entry, i, asm.DWord),
			asm.JNE.Reg(asm.R1, asm.R2, differs))
	}
	return out
}

// claimEntry makes entry an incomplete one for the key, given now and currentEpoch. The new ticket keeps
// packets that claimed it earlier from completing it.
func (c *Cache) claimEntry() code {
	out := code{
		asm.LoadImm(asm.R1, int64(c.maxAge-clockLag), asm.DWord),
		asm.Add.Reg(now, asm.R1),
		asm.StoreMem(entry, entryExpires, now, asm.DWord),
		asm.StoreMem(entry, entryEpoch, currentEpoch, asm.Word),
		asm.StoreImm(entry, entryLargest, 0, asm.Half),
		asm.FnGetPrandomU32.Call(),
		asm.Or.Imm(asm.R0, 1),
		asm.StoreMem(entry, entryTicket, asm.R0, asm.Half),
	}

	for i := int16(0); i < keySize; i += 8 {
		out = append(out, copyValue(entry, i, asm.RFP, stackKey+i, asm.DWord)...)
	}
	return out
}

// verifyChecksum jumps to "pass" unless the IP header's checksum is correct (RFC 1071).
func verifyChecksum(link Link) code {
	out := code{asm.Mov.Imm(asm.R0, 0)}
	for i := int16(0); i < ipEnd; i += 4 {
		out = append(out, asm.LoadMem(asm.R1, frame, int16(link)+i, asm.Word), asm.Add.Reg(asm.R0, asm.R1))
	}

	// Add the carries.
	for range 3 {
		out = append(out,
			asm.Mov.Reg(asm.R1, asm.R0),
			asm.RSh.Imm(asm.R1, 16),
			asm.And.Imm(asm.R0, 0xffff),
			asm.Add.Reg(asm.R0, asm.R1))
	}
	return append(out, asm.JNE.Imm(asm.R0, 0xffff, "pass"))
}

// redirect returns code that forwards the packet to the entry's interface, and exits. It does the work of the skipped
// route: it decrements the TTL and, towards a container, sets the MAC addresses.
//
// from is the kind of interface on which the packet has arrived, and a Link's value is the length of its link-layer
// header. The registers skb, entry and frame point to the packet's context, its cache entry and its first byte. The
// caller defines the label "pass", which leaves the packet to the kernel.
func redirect(from Link) code {
	const etherType = 12
	out := code{
		// An entry without MAC addresses leads to the tunnel.
		asm.LoadMem(asm.R0, entry, entryMACs, asm.DWord),
		asm.JEq.Imm(asm.R0, 0, "to tunnel"),
	}

	// Delivering straight into the container saves a pass through the CPU's queue. The frame was addressed to the
	// bridge, so the kernel has classified it as being for another host.
	toVeth := append(code{
		asm.Mov.Reg(asm.R1, skb),
		asm.Mov.Imm(asm.R2, unix.PACKET_HOST),
		asm.FnSkbChangeType.Call(),
	}, callRedirect(asm.FnRedirectPeer)...)
	if from == Tunnel {
		// Packets from the tunnel arrive in batches, and must not overtake those in the queue, so they use the plain
		// redirect.
		toVeth = callRedirect(asm.FnRedirect)
		// They also have no Ethernet header, so one is added. That invalidates the frame pointer.
		out = slices.Concat(out, code{
			asm.Mov.Reg(asm.R1, skb),
			asm.Mov.Imm(asm.R2, int32(Veth)),
			asm.Mov.Imm(asm.R3, 0),
			asm.FnSkbChangeHead.Call(),
			asm.JNE.Imm(asm.R0, 0, "pass"),
		}, loadFrame(int16(Veth)+ipEnd, "drop"), code{
			asm.StoreImm(frame, etherType, unix.ETH_P_IP>>8, asm.Byte), // the kernel has zeroed the header
		})
	}

	// Towards a container, copy the 12 bytes of MAC addresses into the Ethernet header. Each branch ends with an exit.
	out = slices.Concat(out,
		copyValue(frame, 0, entry, entryMACs, asm.DWord),
		copyValue(frame, 8, entry, entryMACs+8, asm.Word),
		decrementTTL(Veth),
		toVeth,
		withLabel("to tunnel", decrementTTL(from)), // the kernel removes an Ethernet header
		callRedirect(asm.FnRedirect),
	)
	if from == Tunnel {
		out = append(out, withLabel("drop", exit(actDrop))...)
	}
	return out
}

// callRedirect calls a redirect helper with the entry's interface, and exits with its result.
func callRedirect(helper asm.BuiltinFunc) code {
	return code{asm.LoadMem(asm.R1, entry, entryLink, asm.Word), asm.Mov.Imm(asm.R2, 0), helper.Call(), asm.Return()}
}

// decrementTTL also updates the header checksum, as in RFC 1624.
func decrementTTL(link Link) code {
	ip := int16(link)
	return code{
		asm.LoadMem(asm.R0, frame, ip+ipTTL, asm.Byte),
		asm.Sub.Imm(asm.R0, 1),
		asm.StoreMem(frame, ip+ipTTL, asm.R0, asm.Byte),
		asm.LoadMem(asm.R0, frame, ip+ipChecksum, asm.Half),
		asm.HostTo(asm.BE, asm.R0, asm.Half),
		asm.Add.Imm(asm.R0, 0x0100),
		// Add the carry, and turn 0xffff into 0.
		asm.Mov.Reg(asm.R1, asm.R0),
		asm.Add.Imm(asm.R1, 1),
		asm.RSh.Imm(asm.R1, 16),
		asm.Add.Reg(asm.R0, asm.R1),
		asm.HostTo(asm.BE, asm.R0, asm.Half),
		asm.StoreMem(frame, ip+ipChecksum, asm.R0, asm.Half),
	}
}

// loadFrame sets frame, and jumps to short unless its first n bytes are accessible. It uses R0 and R1.
func loadFrame(n int16, short string) code {
	return code{
		asm.LoadMem(frame, skb, skbData, asm.Word),
		asm.LoadMem(asm.R1, skb, skbDataEnd, asm.Word),
		asm.Mov.Reg(asm.R0, frame),
		asm.Add.Imm(asm.R0, int32(n)),
		asm.JGT.Reg(asm.R0, asm.R1, short),
	}
}

// storeMACs stores the frame's two MAC addresses, or zeros if it has none.
func storeMACs(link Link, to asm.Register, offset int16) code {
	if link == Veth {
		return append(copyValue(to, offset, frame, 0, asm.DWord), copyValue(to, offset+8, frame, 8, asm.Word)...)
	}
	return code{
		asm.Mov.Imm(asm.R1, 0),
		asm.StoreMem(to, offset, asm.R1, asm.DWord),
		asm.StoreMem(to, offset+8, asm.R1, asm.Word),
	}
}

// copyValue copies a value through R1.
func copyValue(to asm.Register, toOffset int16, from asm.Register, fromOffset int16, size asm.Size) code {
	return code{asm.LoadMem(asm.R1, from, fromOffset, size), asm.StoreMem(to, toOffset, asm.R1, size)}
}

func exit(result int32) code { return code{asm.Mov.Imm(asm.R0, result), asm.Return()} }

// withLabel labels the first instruction of c.
func withLabel(label string, c code) code {
	c[0] = c[0].WithSymbol(label)
	return c
}
