package routes

import (
	"net/netip"
	"slices"
	"strings"

	"weft/internal/stringers"
)

// intersect returns the prefixes of a that are also in b.
func intersect(a, b []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(a), func(p netip.Prefix) bool { return !slices.Contains(b, p) })
}

func joinPrefixes(ps []netip.Prefix) string {
	return strings.Join(stringers.Strings(ps), ", ")
}
