package foreign

import (
	"errors"
	"net/netip"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"weft/host/internal/nft"
)

// With iptables, kube-proxy has a rule in servicesChain for each port of each cluster IP, which jumps to a chain whose
// name has serviceChainPrefix. Its rules for external IPs, which may be a node's mesh address, jump elsewhere.
const servicesChain, serviceChainPrefix = "KUBE-SERVICES", "KUBE-SVC-"

// ClusterIPs returns the IPv4 addresses of the Kubernetes Services that kube-proxy translates on this host, in its
// modes iptables and nftables. After an error, it still returns what it has found.
func ClusterIPs() (addrs []netip.Addr, _ error) {
	add := func(b []byte) {
		if len(b) == 4 {
			addrs = append(addrs, netip.AddrFrom4([4]byte(b)))
		}
	}

	// The set is missing unless kube-proxy runs in the mode nftables.
	conn := nft.NewConn()
	table := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "kube-proxy"}
	for _, e := range newNFTTable(conn, table).elementsOf("cluster-ips") {
		add(e.Key)
	}

	chains, err := ReadChains(conn, func(c *nftables.Chain) bool {
		return c.Name == servicesChain && isOthersIPv4Table(c.Table)
	})
	for _, chain := range chains {
		for _, r := range chain.Rules {
			add(clusterIPOf(r))
		}
	}

	legacy, legacyErr := legacyNAT()
	if legacy != nil {
		for _, r := range legacy.splitChains()[servicesChain] {
			// An entry begins with its source and destination addresses.
			if strings.HasPrefix(r.targetChain, serviceChainPrefix) {
				add(r.head[4:8])
			}
		}
	}
	return addrs, errors.Join(err, legacyErr)
}

// clusterIPOf returns the cluster IP that a rule of iptables-nft translates, or nil. That is its only condition on four
// bytes.
func clusterIPOf(r *nftables.Rule) (addr []byte) {
	for _, e := range r.Exprs {
		if c, ok := e.(*expr.Cmp); ok && len(c.Data) == 4 {
			addr = c.Data
		}
		if v, ok := e.(*expr.Verdict); ok && strings.HasPrefix(v.Chain, serviceChainPrefix) {
			return addr
		}
	}
	return nil
}
