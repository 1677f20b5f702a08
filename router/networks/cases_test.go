package networks

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/router/payload"
)

// The cases are the rows in the comment of observation.recordOfRemoved.
func TestRecordOfRemovedNetwork(t *testing.T) {
	now := time.Date(2026, time.May, 2, 0, 0, 0, 0, time.UTC)
	earlier := now.Add(-time.Hour)
	reserved := historyRecord{Assigned: true, Removed: earlier}
	spare := historyRecord{Assigned: true, Removed: earlier, Superseded: true, Spare: true}
	blogHasSubnet := []payload.Network{{Name: "blog", Subnet: contested}}
	shopHasMoved := []payload.Network{{Name: "shop", Subnet: pfx("10.32.8.0/22")}}

	for name, tc := range map[string]struct {
		before       historyRecord
		live         []payload.Network
		held, nested bool
		want         *historyRecord // nil: it is forgotten
	}{
		"spare":                      {before: spare, want: &spare},
		"spare, and reused":          {before: spare, live: blogHasSubnet},
		"spare, with an address":     {before: spare, held: true},
		"spare, with a subnet in it": {before: spare, nested: true},
		"with an address":            {before: reserved, held: true, want: &historyRecord{Assigned: true}},
		"with an address, but moved": {before: reserved, held: true, live: shopHasMoved, want: &historyRecord{Assigned: true, Superseded: true}},
		"explicit":                   {},
		"moved":                      {before: reserved, live: shopHasMoved},
		"replaced":                   {before: reserved, live: blogHasSubnet},
		"with a subnet in it":        {before: reserved, nested: true},
		"just removed":               {before: historyRecord{Assigned: true}, want: &historyRecord{Assigned: true, Removed: now}},
		"reserved":                   {before: reserved, want: &reserved},
	} {
		seen := observation{Space: empty(whole), live: tc.live, now: now}
		if tc.held {
			seen.holdersBySubnet = map[netip.Prefix][]string{contested: {"client:laptop"}}
		}
		if tc.nested {
			seen.InUse = []netip.Prefix{pfx("10.32.5.0/24")}
		}

		shop := networkKey{"shop", contested}
		got, kept := history{shop: tc.before}.afterObserving(seen)[shop]
		if kept != (tc.want != nil) || (kept && got != *tc.want) {
			t.Errorf("%s: record = %+v, kept %v; want %+v", name, got, kept, tc.want)
		}
	}
}

// The cases are the rows in the comment of checkMayKeep.
func TestCheckMayKeep(t *testing.T) {
	shop := payload.Network{Name: "shop", Subnet: contested, Assigned: true}
	explicit := payload.Network{Name: "shop", Subnet: contested}
	moved := payload.Network{Name: "shop", Subnet: pfx("10.32.8.0/22"), Assigned: true}
	blog := payload.Network{Name: "blog", Subnet: contested, Assigned: true}

	for name, tc := range map[string]struct {
		own      payload.Network
		others   []payload.Network
		occupied bool
		want     string // a part of the error; empty: there is none
	}{
		"conflict":                {own: shop, others: []payload.Network{shop, blog}, want: "subnet of the network blog"},
		"explicit, in a conflict": {own: explicit, others: []payload.Network{blog}, want: "subnet of the network blog"},
		"explicit":                {own: explicit, others: []payload.Network{moved}, occupied: true},
		"occupied":                {own: shop, others: []payload.Network{shop}, occupied: true, want: "the default network"},
		"split":                   {own: shop, others: []payload.Network{moved, shop}},
		"moved":                   {own: shop, others: []payload.Network{moved}, want: "has moved to 10.32.8.0/22"},
		"alone":                   {own: shop},
	} {
		registry := Registry{one: {tc.own}, two: tc.others}
		claims := subnetClaims{
			subnetOrigins: newSubnetOrigins(registry, empty(whole)),
			registry:      registry,
			self:          one,
			occupied:      map[netip.Prefix]bool{contested: tc.occupied},
		}
		claims.ofAllMembers = claims.indexBySubnet(registry.distinctNetworks())

		err := claims.checkMayKeep(tc.own)
		if (err != nil) != (tc.want != "") || (err != nil && !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: error = %v, want %q", name, err, tc.want)
		}
	}
}
