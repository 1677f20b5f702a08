// Package checksum computes the Internet checksum, for the IP packets that weft builds itself.
package checksum

import "encoding/binary"

// Sum is the sum of RFC 1071, not inverted. All parts but the last have even lengths.
func Sum(parts ...[]byte) uint16 {
	var sum uint64
	for _, b := range parts {
		for ; len(b) >= 2; b = b[2:] {
			sum += uint64(binary.BigEndian.Uint16(b))
		}
		if len(b) == 1 {
			sum += uint64(b[0]) << 8
		}
	}

	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return uint16(sum)
}
