package payload

import (
	"fmt"
	"net/netip"

	"weft/internal/prefixes"
	"weft/ipam"
)

// Pool is the --ip-range of a Docker network. Each host announces its set of them in entries of kind oplog.KindPool:
// the version, the Op, the range's address and prefix length, and the prefix length of the subnet around it.
type Pool = ipam.Pool

// EncodePool returns the payload that sets or deletes a pool.
func EncodePool(op Op, p Pool) ([]byte, error) {
	if !validPool(p) {
		return nil, fmt.Errorf("encode the range %v of the subnet %v: %w", p.Range, p.Subnet, ErrMalformed)
	}
	b := appendPrefix(newHeader(op), p.Range)
	return append(b, byte(p.Subnet.Bits())), nil
}

// ParsePool parses the payload of a pool.
func ParsePool(b []byte) (Op, Pool, error) {
	in := readHeader(b, version)
	p := Pool{Range: in.readPrefix()}
	// The subnet contains the range, so its length alone determines it.
	p.Subnet = netip.PrefixFrom(p.Range.Addr(), int(in.U8())).Masked()
	return finish(&in, p, validPool(p))
}

func validPool(p Pool) bool {
	return p.Subnet == p.Subnet.Masked() && p.Range == p.Range.Masked() && prefixes.Contains(p.Subnet, p.Range)
}
