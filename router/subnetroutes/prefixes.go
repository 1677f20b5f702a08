package subnetroutes

import (
	"net/netip"
	"strings"

	"weft/internal/stringers"
)

func joinPrefixes(ps []netip.Prefix) string {
	return strings.Join(stringers.Strings(ps), ", ")
}
