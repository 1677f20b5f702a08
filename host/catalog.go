package host

import (
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// catalogInput lets containers connect to the catalog. Only weft's bridge verifies source addresses, by which the
// catalog identifies its clients, so Docker's bridges get no such rule.
func (c *Config) catalogInput() []nft.Rule {
	if c.CatalogPort == 0 {
		return nil
	}
	return []nft.Rule{nft.NewRule("catalog",
		toBridgeAddr, nft.Dport("tcp", c.CatalogPort), nft.Accept)}
}

// catalogOutput keeps other users from answering on the catalog's unprivileged port while the router is down.
func (c *Config) catalogOutput() []nft.Rule {
	if c.CatalogPort == 0 {
		return nil
	}
	return []nft.Rule{nft.NewRule("only the router",
		fromBridgeAddr, nft.Sport("tcp", c.CatalogPort), nft.NotRoot(), notOif("lo"), nft.Drop)}
}

// catalogAccepts returns the catalog's rules for the INPUT chain of iptables.
func (c *Config) catalogAccepts() [][]expr.Any {
	if c.CatalogPort == 0 {
		return nil
	}
	port := uint16(c.CatalogPort)
	return [][]expr.Any{xtAccept(toBridgeAddr, xtIn(Bridge),
		xtPort(unix.IPPROTO_TCP, [2]uint16{0, 65535}, [2]uint16{port, port}))}
}
