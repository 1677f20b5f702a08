package multicast

import (
	"encoding/binary"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"weft/host"
	"weft/internal/checksum"
)

// IGMP message types, and the record types of an IGMPv3 report (RFC 3376, section 4).
const (
	igmpQuery    = 0x11
	igmpReport1  = 0x12
	igmpReport2  = 0x16
	igmpLeave    = 0x17
	igmpReport3  = 0x22
	isInclude    = 1
	isExclude    = 2
	toInclude    = 3
	toExclude    = 4
	allowSources = 5
	blockSources = 6
)

// groupReport is a container's IGMP report for one group.
type groupReport struct {
	group  netip.Addr
	member bool // false for a leave
	// suppressesOthers is set for IGMPv1 and v2, where other members that hear the report suppress their own.
	suppressesOthers bool
	// sourcesBlocked is set if the container blocked some sources, possibly its last. member is then ignored.
	sourcesBlocked bool
}

// parseIGMP returns the joins and leaves in an IGMP message, or none if it is invalid. It treats a container that wants
// any source of a group as a member, and leaves source filtering to the container's kernel.
func parseIGMP(msg []byte) (reports []groupReport) {
	add := func(group []byte, r groupReport) {
		r.group = netip.AddrFrom4([4]byte(group))
		// Every container receives 224.0.0.1, so that group is not tracked.
		if r.group.IsMulticast() && r.group != allSystems {
			reports = append(reports, r)
		}
	}

	// The sum over an intact message, including its checksum, is all ones.
	if len(msg) < 8 || checksum.Sum(msg) != 0xffff {
		return nil
	}
	switch msg[0] {
	case igmpReport1, igmpReport2:
		// In IGMPv1 and v2, bytes 4 to 7 are the group.
		add(msg[4:8], groupReport{member: true, suppressesOthers: true})
	case igmpLeave:
		add(msg[4:8], groupReport{})
	case igmpReport3:
		// An IGMPv3 report has an 8-byte header that ends with the number of records. Each record has a type, the
		// length of its auxiliary data in words, the number of sources and the group, followed by the sources and that
		// data.
		records := int(binary.BigEndian.Uint16(msg[6:]))
		for msg = msg[8:]; records > 0 && len(msg) >= 8; records-- {
			sources := int(binary.BigEndian.Uint16(msg[2:]))
			size := 8 + 4*sources + 4*int(msg[1])
			if size > len(msg) {
				break
			}

			// Excluding sources means wanting all others. Changing to an empty include list is a leave.
			kind, group := msg[0], msg[4:8]
			excludes := kind == isExclude || kind == toExclude
			includes := kind == isInclude || kind == toInclude || kind == allowSources
			switch {
			case excludes, includes && sources > 0:
				add(group, groupReport{member: true})
			case kind == toInclude:
				add(group, groupReport{})
			case kind == blockSources:
				add(group, groupReport{sourcesBlocked: true})
			}
			msg = msg[size:]
		}
	}
	return reports
}

var allSystems = netip.AddrFrom4([4]byte{224, 0, 0, 1})

// generalQuery returns the IPv4 packet of an IGMPv3 general query with the given maximum response time, which is at
// most 12.7 s.
func generalQuery(within time.Duration) []byte {
	const ttl, robustness = 1, 2
	// The IP header has 24 bytes with its option, and the query has 12.
	packet := []byte{
		0x46, 0xc0, 0, 24 + 12, 0, 0, 0, 0, ttl, unix.IPPROTO_IGMP, 0, 0,
		0, 0, 0, 0, 0, 0, 0, 0, // source and destination
		148, 4, 0, 0, // Router Alert option (RFC 2113)
		igmpQuery, byte(within / (100 * time.Millisecond)), 0, 0, 0, 0, 0, 0,
		robustness, byte(queryInterval / time.Second), 0, 0,
	}

	// Fill in both addresses, and then the checksums of the IP header and of the query.
	copy(packet[ipSourceAt:], host.BridgeAddr.AsSlice())
	copy(packet[ipDestinationAt:], allSystems.AsSlice())
	binary.BigEndian.PutUint16(packet[ipChecksumAt:], ^checksum.Sum(packet[:24]))
	binary.BigEndian.PutUint16(packet[26:], ^checksum.Sum(packet[24:]))
	return packet
}
