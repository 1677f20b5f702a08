package router

import (
	"net/netip"
	"testing"

	"weft/ipam"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

func TestCheckEntry(t *testing.T) {
	r := newRouter(t)
	author := r.identity.ID()
	mark := func(k payload.NameKey) []byte {
		b, err := payload.EncodeName(payload.Set, k)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	name := func(n string) []byte {
		return mark(payload.NameKey{Name: n, Addr: netip.MustParseAddr("10.32.0.1"), Container: "c"})
	}
	claim := func(p string) []byte { return payload.EncodeClaim(payload.Set, netip.MustParsePrefix(p)) }
	grant := func(from, to peer.ID) []byte {
		b, err := payload.EncodeGrant(ipam.Grant{Prefix: netip.MustParsePrefix("10.32.0.0/16"), From: ipam.HostID(from), To: ipam.HostID(to), Version: 2})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	other := peer.ID{1}

	for _, tt := range []struct {
		name string
		kind oplog.Kind
		body []byte
		ok   bool
	}{
		{"a name", oplog.KindName, name("web.weft.local."), true},
		{"a name of another domain", oplog.KindName, name("www.example.org."), false},
		{"a wildcard", oplog.KindName, name("*.web.weft.local."), true},
		{"a name with a space", oplog.KindName, name("a b.weft.local."), false},
		{"that a container is unhealthy", oplog.KindName, mark(payload.Unhealthy("c")), true},
		{"a container's subnet", oplog.KindName, mark(payload.Subnet("c", netip.MustParsePrefix("10.32.8.1/24"))),
			true},
		{"a torn name", oplog.KindName, name("web.weft.local.")[:9], false},
		{"a name of a later version", oplog.KindName, []byte{99, 1, 2}, true},
		{"a claim", oplog.KindClaim, claim("192.0.2.9/24"), true},
		{"a claim of loopback", oplog.KindClaim, claim("127.0.0.1/8"), false},
		{"a claim of multicast", oplog.KindClaim, claim("224.0.0.1/4"), false},
		{"a grant", oplog.KindIPAM, grant(author, other), true},
		{"a grant of what another owns", oplog.KindIPAM, grant(other, author), false},
		{"a network", oplog.KindNetwork, []byte{1, 1, 0, 4, 10, 32, 4, 0, 22, 1, 'n'}, true},
		{"a torn network", oplog.KindNetwork, []byte{1, 1, 0, 4, 10}, false},
		{"a network of a later version", oplog.KindNetwork, []byte{99, 1}, true},
		{"a later release's kind", oplog.Kind(900), []byte("whatever"), true},
	} {
		if err := r.wiring.checkEntry(author, tt.kind, tt.body); (err == nil) != tt.ok {
			t.Errorf("checkEntry of %s = %v, want valid: %v", tt.name, err, tt.ok)
		}
	}
}
