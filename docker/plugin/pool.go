package plugin

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"weft/internal/prefixes"
)

// Pool is the set of addresses from which a network's containers are allocated.
type Pool struct {
	Subnet netip.Prefix
	Range  netip.Prefix // the part of Subnet to allocate from; invalid for all of it
}

// String returns the ID of the pool: "10.32.1.0/24", or "10.32.1.0/24,10.32.1.128/25" with a range.
func (p Pool) String() string {
	if !p.Range.IsValid() {
		return p.Subnet.String()
	}
	return p.Subnet.String() + "," + p.Range.String()
}

// parsePool parses a pool ID.
func parsePool(id string) (Pool, error) {
	subnet, ipRange, _ := strings.Cut(id, ",")
	if subnet == "" {
		return Pool{}, errors.New("the request has no pool ID")
	}
	return newPool(subnet, ipRange)
}

// newPool parses the --subnet and --ip-range of `docker network create`. Both may be empty.
func newPool(subnet, ipRange string) (pool Pool, err error) {
	if subnet == "" {
		if ipRange != "" {
			return pool, errors.New("--ip-range requires --subnet")
		}
		return pool, nil
	}

	if pool.Subnet, err = parseSubnet(subnet); err != nil {
		return Pool{}, fmt.Errorf("--subnet: %w", err)
	}
	if ipRange == "" {
		return pool, nil
	}

	if pool.Range, err = parseSubnet(ipRange); err != nil {
		return Pool{}, fmt.Errorf("--ip-range: %w", err)
	}
	if !prefixes.Contains(pool.Subnet, pool.Range) {
		return Pool{}, fmt.Errorf("--ip-range %v is not in --subnet %v", pool.Range, pool.Subnet)
	}
	return pool, nil
}

func parseSubnet(s string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(s)
	switch {
	case err != nil:
		return p, fmt.Errorf("%q is not a subnet in CIDR notation, such as 10.32.1.0/24", s)
	case !p.Addr().Is4():
		return p, errNoIPv6
	}
	return p.Masked(), nil
}
