package dns

import (
	"strings"

	miekg "github.com/miekg/dns"
)

// Names within the package are in wire form (RFC 1035, 3.1), uncompressed: a length
// and so many bytes for each label, and a zero. Those of the table are in lower case.

// A message begins with a header: the ID, two bytes of flags, and the number of entries in each of the four sections
// (RFC 1035, 4.1.1).
const (
	// In byte 2 of the header.
	flagResponse         = 0x80
	opcodeMask           = 0x78
	flagAuthoritative    = 0x04
	flagTruncated        = 0x02
	flagRecursionDesired = 0x01

	// In byte 3.
	flagRecursionAvailable = 0x80
	flagAuthenticData      = 0x20
	flagCheckingDisabled   = 0x10
	rcodeMask              = 0x0f
)

// flagDNSSECOK is the DO bit, in the first byte of an OPT record's flags (RFC 3225, 3).
const flagDNSSECOK = 0x80

// isQuery reports whether a packet has a whole header that does not mark it as a reply.
func isQuery(packet []byte) bool { return len(packet) >= headerLen && packet[2]&flagResponse == 0 }

// appendWire appends the wire form of a name that [ParseName] has returned.
func appendWire(b []byte, name string) []byte {
	for label := range strings.SplitSeq(strings.TrimSuffix(name, "."), ".") {
		if label != "" {
			b = append(append(b, byte(len(label))), label...)
		}
	}
	return append(b, 0)
}

func toWire(name string) string { return string(appendWire(nil, name)) }

// fromWire is the inverse of toWire.
func fromWire(name string) string {
	text, _, _ := miekg.UnpackDomainName([]byte(name), 0)
	return text
}

// lowerASCII maps ASCII letters to lower case. Label lengths are at most 63, so it leaves them unchanged.
var lowerASCII = func() (t [256]byte) {
	for i := range t {
		t[i] = byte(i)
		if 'A' <= i && i <= 'Z' {
			t[i] += 'a' - 'A'
		}
	}
	return t
}()

// appendLower appends a name in lower case.
func appendLower(b, name []byte) []byte {
	for _, c := range name {
		b = append(b, lowerASCII[c])
	}
	return b
}

// isSingleLabel reports whether a name has a single label.
func isSingleLabel(name []byte) bool { return len(name) > 2 && int(name[0])+2 == len(name) }
