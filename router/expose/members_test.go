package expose

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/host"
	"weft/internal/dev/testenv"
)

// slowGrants is one member's addresses. meanwhile runs while a request waits for address space.
type slowGrants struct {
	containers
	addrs     []netip.Prefix
	meanwhile func()
}

func (s *slowGrants) Addrs(string) []netip.Prefix { return slices.Clone(s.addrs) }

func (s *slowGrants) DefaultSubnet() netip.Prefix { return netip.MustParsePrefix("10.32.0.0/12") }

func (s *slowGrants) Attach(_ context.Context, _, _, _ string, args []string) error {
	s.meanwhile()
	subnet := netip.MustParsePrefix(strings.TrimPrefix(args[0], "net:"))
	s.addrs = append(s.addrs, netip.PrefixFrom(subnet.Addr().Next(), subnet.Bits()))
	return nil
}

func (s *slowGrants) Detach(_ context.Context, _ string, args []string) ([]netip.Addr, error) {
	s.addrs = slices.DeleteFunc(s.addrs, func(p netip.Prefix) bool {
		return args[0] == p.String() || args[0] == "net:"+p.Masked().String()
	})
	return nil, nil
}

func TestReplacementStaysOnItsNetwork(t *testing.T) {
	testenv.NeedRoot(t)
	ns, err := host.NewNamespace()
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	lost := netip.MustParsePrefix("10.40.0.9/22")
	moved := netip.MustParsePrefix("10.41.0.0/22")
	for name, c := range map[string]struct {
		afterWait netip.Prefix // the subnet of the lost address's network
		want      netip.Prefix
	}{
		"the network stays":   {afterWait: moved, want: netip.MustParsePrefix("10.41.0.1/22")},
		"it loses its subnet": {want: lost},
	} {
		current := moved
		member := &slowGrants{addrs: []netip.Prefix{lost}, meanwhile: func() { current = c.afterWait }}
		e := &Exposer{
			members: map[string]*host.Namespace{keyHost: ns},
			o: Options{
				Containers:  member,
				Lost:        func() []netip.Addr { return []netip.Addr{lost.Addr()} },
				Replacement: func(netip.Prefix) netip.Prefix { return current },
			},
		}
		err := e.replaceLost(t.Context(), keyHost, "host")
		if !slices.Equal(member.addrs, []netip.Prefix{c.want}) || (err != nil) != (c.want == lost) {
			t.Errorf("%s: the member has %v after %v, want only %v", name, member.addrs, err, c.want)
		}
	}
}
