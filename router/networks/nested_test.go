package networks

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/internal/prefixes"
	"weft/router/payload"
)

func TestNestedSubnet(t *testing.T) {
	nested := pfx("10.32.5.0/24")
	lan := payload.Network{Name: "lan", Subnet: nested}
	const cutOff = "the network lan (10.32.5.0/24) is cut off from "

	for what, tt := range map[string]struct {
		change func(here, there *testHost)
		open   bool
		reason string // in the notice; empty: there is none
	}{
		"both have it":              {func(_, _ *testHost) {}, true, ""},
		"only the peer has it":      {func(a, _ *testHost) { a.down("lan") }, true, ""},
		"the peer lacks it":         {func(_, b *testHost) { b.down("lan") }, false, ""},
		"the state may be a backup": {func(a, _ *testHost) { a.stale = true }, false, ""},
		"it has no name": {func(a, b *testHost) {
			a.down("lan")
			b.down("lan")
			a.holders[nested], b.holders[nested] = []string{"pod"}, []string{"pod"}
		}, true, ""},
		"the outer network has an address beside it": {func(a, _ *testHost) { a.runs("wiki") }, true, ""},
		"the outer network has an address inside it": {func(a, _ *testHost) {
			a.addresses = []Address{address("page", pfx("10.32.5.9/22"))}
		}, false, "this host has addresses of a wider subnet inside it"},
		"the peer conflicts with the outer network": {func(_, b *testHost) { b.has("shop", true) }, false,
			"10.32.4.0/22 is in use there"},
		"the peer has a wider network": {func(_, b *testHost) { b.holders[pfx("10.32.0.0/16")] = []string{"pod"} }, false,
			"10.32.0.0/16 is in use there"},
		"the peer has a static address of the default network inside it": {func(_, b *testHost) {
			b.addresses = []Address{address("static", pfx("10.32.5.9/12"))}
			b.addresses[0].Claimed = true
		}, false, "the default network has addresses in 10.32.4.0/22 there"},
	} {
		m := newTestMesh(t, whole)
		here, there := m.join().has("wiki", true), m.join()
		here.docker, there.docker = append(here.docker, lan), append(there.docker, lan)
		tt.change(here, there)
		m.reconcile()

		want := []netip.Prefix{contested}
		if tt.open {
			want = prefixes.Subtract(contested, []netip.Prefix{nested})
		}
		if got := here.Refused(there.id); !slices.Equal(got, want) {
			t.Errorf("%s: the peer is refused in %v, want %v", what, got, want)
		}
		notices := slices.DeleteFunc(here.Conflicts(), func(c Conflict) bool { return !strings.Contains(c.Text, "cut off") })
		reported := len(notices) == 1 && strings.HasPrefix(notices[0].Text, cutOff) && notices[0].Hint != "" &&
			strings.Contains(notices[0].Text, tt.reason)
		if (tt.reason == "" && len(notices) > 0) || (tt.reason != "" && !reported) {
			t.Errorf("%s: the notices are %v, want the reason %q", what, notices, tt.reason)
		}
	}
}

func TestHasNested(t *testing.T) {
	v := selection{usedNetworks: bySubnet{}}
	for _, outer := range []string{"10.33.0.0/22", "10.34.0.0/22"} {
		v.usedNetworks.add(payload.Network{Name: outer, Subnet: netip.MustParsePrefix(outer)})
	}

	for subnets, want := range map[string]bool{
		"": false,
		"10.32.0.0/12 10.33.0.0/16 10.33.0.0/22 10.33.4.0/24": false,
		"10.33.0.0/22 10.33.0.1/32":                           false,
		"10.33.0.0/16 10.33.0.0/24":                           true,
		"10.33.0.0/22 10.33.0.1/32 10.33.3.0/24":              true,
		"10.33.0.0/22 10.34.0.0/22 10.34.3.252/30":            true,
	} {
		var sorted []netip.Prefix
		for p := range strings.FieldsSeq(subnets) {
			sorted = append(sorted, netip.MustParsePrefix(p))
		}
		if got := v.hasNested(sorted); got != want {
			t.Errorf("hasNested(%s) = %t, want %t", subnets, got, want)
		}
	}
}
