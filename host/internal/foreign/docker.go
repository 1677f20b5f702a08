package foreign

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"

	"weft/host/internal/nft"
)

// DockerHasIPv6NAT reports whether Docker may translate IPv6 addresses, with either of its firewall backends. Any nat
// table of ip6tables-legacy counts, so false is certain.
func DockerHasIPv6NAT() (bool, error) {
	// With iptables-nft, Docker has a chain in the table nat. Its nftables backend has a table of its own.
	chains, err := nft.NewConn().ListChainsOfTableFamily(nftables.TableFamilyIPv6)
	if err != nil {
		return false, fmt.Errorf("list chains: %w", err)
	}
	isDockers := func(c *nftables.Chain) bool {
		isIptables := c.Table.Name == "nat" && c.Name == "DOCKER"
		return isIptables || c.Table.Name == "docker-bridges"
	}
	if slices.ContainsFunc(chains, isDockers) {
		return true, nil
	}

	names, err := os.ReadFile("/proc/thread-self/net/ip6_tables_names")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("look for ip6tables-legacy: %w", err)
	}
	return slices.Contains(strings.Fields(string(names)), "nat"), nil
}
