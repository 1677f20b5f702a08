package userspace

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// gsoSplit segments a packet from the TUN interface (GSO) without copying its payload: the headers of each segment
// overwrite the end of the previous one. A segment is therefore valid only until emit returns.
func gsoSplit(hdr virtioHeader, packet []byte, emit func(segment []byte)) error {
	if hdr.gsoType != gsoNone {
		return gsoSplitLarge(hdr, packet, emit)
	}

	// The packet needs no segmentation, but the kernel may have left its checksum to the device.
	if hdr.flags&needsChecksum != 0 {
		start, checksumAt := int(hdr.checksumStart), int(hdr.checksumStart)+int(hdr.checksumOffset)
		if checksumAt+2 > len(packet) {
			return errOffload
		}
		// The kernel has seeded the checksum field with the pseudo-header's sum.
		checksum := checksumFold(checksumAdd(packet[start:], 0))
		binary.BigEndian.PutUint16(packet[checksumAt:], ^checksum)
		// A UDP checksum of zero would mean that there is none (RFC 768).
		if ^checksum == 0 && hdr.checksumOffset == udpChecksumAt {
			binary.BigEndian.PutUint16(packet[checksumAt:], 0xffff)
		}
	}
	emit(packet)
	return nil
}

// gsoSplitLarge splits a TCP or UDP packet into segments with hdr.segmentSize bytes of payload, as a NIC would. Each
// gets a copy of the headers with its own lengths, IPv4 ID, sequence number and checksums. It overwrites packet.
func gsoSplitLarge(hdr virtioHeader, packet []byte, emit func(segment []byte)) error {
	transportAt, segmentSize := int(hdr.checksumStart), int(hdr.segmentSize)
	var (
		protocol   uint8
		headerLen  int // of the IP header and the TCP or UDP header
		checksumAt int // offset in the TCP or UDP header
	)
	switch hdr.gsoType &^ gsoECN {
	case gsoTCP4, gsoTCP6:
		if len(packet) < transportAt+tcpHeader {
			return errOffload
		}
		protocol, checksumAt = unix.IPPROTO_TCP, tcpChecksumAt
		headerLen = transportAt + max(tcpHeaderLen(packet[transportAt:]), tcpHeader)
	case gsoUDP:
		protocol, checksumAt = unix.IPPROTO_UDP, udpChecksumAt
		headerLen = transportAt + udpHeader
	default:
		return errOffload
	}

	// Reject headers whose offsets would make the code below read out of bounds or loop forever.
	ip4 := len(packet) > 0 && packet[0]>>4 == 4
	shortIPv4 := ip4 && transportAt < ipv4Header
	shortIPv6 := !ip4 && transportAt < ipv6Header
	if segmentSize == 0 || len(packet) < headerLen || shortIPv4 || shortIPv6 {
		return errOffload
	}

	// The fields that differ between segments are zero in the template, so that the rest is summed only once.
	template := append(make([]byte, 0, 128), packet[:headerLen]...)
	ipID := binary.BigEndian.Uint16(template[ip4IDAt:])
	if ip4 {
		clear(template[ip4LengthAt:ip4FragmentAt]) // the length and the ID
		clear(template[ip4ChecksumAt:][:2])
	}
	clear(template[transportAt+checksumAt:][:2])
	ipSum := uint64(checksumFold(checksumAdd(template[:transportAt], 0)))
	pseudoBase := uint64(checksumFold(pseudoSum(template, protocol, 0)))

	payload := packet[headerLen:]
	for i := 0; len(payload) > 0; i, ipID = i+1, ipID+1 {
		payloadLen := min(segmentSize, len(payload))
		// The payload stays where it is. The headers go just before it, over bytes that have been emitted already.
		segment := packet[i*segmentSize:][:headerLen+payloadLen]
		copy(segment, template)
		payload = payload[payloadLen:]

		if ip4 {
			binary.BigEndian.PutUint16(segment[ip4LengthAt:], uint16(len(segment)))
			binary.BigEndian.PutUint16(segment[ip4IDAt:], ipID)
			binary.BigEndian.PutUint16(segment[ip4ChecksumAt:], ^checksumFold(ipSum+uint64(len(segment))+uint64(ipID)))
		} else {
			binary.BigEndian.PutUint16(segment[ip6LengthAt:], uint16(len(segment)-ipv6Header))
		}

		transport := segment[transportAt:]
		if protocol == unix.IPPROTO_TCP {
			firstSeq := binary.BigEndian.Uint32(template[transportAt+tcpSeqAt:])
			binary.BigEndian.PutUint32(transport[tcpSeqAt:], firstSeq+uint32(i*segmentSize))
			// Only the last segment keeps FIN and PSH, and only the first keeps CWR.
			if len(payload) > 0 {
				transport[tcpFlagsAt] &^= tcpFIN | tcpPSH
			}
			if i > 0 {
				transport[tcpFlagsAt] &^= tcpCWR
			}
		} else {
			binary.BigEndian.PutUint16(transport[udpLengthAt:], uint16(udpHeader+payloadLen))
		}

		checksum := ^checksumFold(checksumAdd(transport, pseudoBase+uint64(len(transport))))
		// A UDP checksum of zero would mean that there is none (RFC 768).
		if checksum == 0 && protocol == unix.IPPROTO_UDP {
			checksum = 0xffff
		}
		binary.BigEndian.PutUint16(transport[checksumAt:], checksum)
		emit(segment)
	}
	return nil
}
