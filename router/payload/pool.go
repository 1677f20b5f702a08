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
	b := appendAddr([]byte{version, byte(op)}, p.Range.Addr())
	return append(b, byte(p.Range.Bits()), byte(p.Subnet.Bits())), nil
}

// ParsePool parses the payload of a pool.
func ParsePool(b []byte) (Op, Pool, error) {
	op, b, err := cutOp(b)
	if err != nil {
		return 0, Pool{}, err
	}

	addr, b, err := cutAddr(b)
	if err != nil || len(b) != 2 {
		return 0, Pool{}, ErrMalformed
	}

	// The range's prefix length comes first, and then that of the subnet, which shares its address.
	p := Pool{Subnet: netip.PrefixFrom(addr, int(b[1])).Masked(), Range: netip.PrefixFrom(addr, int(b[0]))}
	if !validPool(p) {
		return 0, Pool{}, ErrMalformed
	}
	return op, p, nil
}

func validPool(p Pool) bool {
	return p.Subnet == p.Subnet.Masked() && p.Range == p.Range.Masked() && prefixes.Contains(p.Subnet, p.Range)
}
