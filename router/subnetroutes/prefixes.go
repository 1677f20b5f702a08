package subnetroutes

import (
	"net/netip"
	"strings"

	"weft/host"
	"weft/internal/prefixes"
	"weft/internal/stringers"
)

func joinPrefixes(ps []netip.Prefix) string {
	return strings.Join(stringers.Strings(ps), ", ")
}

// includes reports whether each address of p is in one of all.
func includes(all []netip.Prefix, p netip.Prefix) bool { return len(prefixes.Subtract(p, all)) == 0 }

// isPublic reports whether a prefix begins at an address to which an exit node forwards.
func isPublic(p netip.Prefix) bool {
	return prefixes.AnyContains(host.Route{Prefix: host.Internet}.Destinations(), p.Addr())
}
