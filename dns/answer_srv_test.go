package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	miekg "github.com/miekg/dns"
)

// An SRV target is the container's name while that is unique, and ID.NAME while it is shared.
func TestSRVTargets(t *testing.T) {
	const service = "_http._tcp.weft.local."
	container := func(id, host, name string, offers bool) []Record {
		name += ".weft.local."
		addr := netip.AddrFrom4([4]byte{10, 32, 0, id[0]})
		rs := []Record{{Name: name, Addr: addr, ContainerID: id, Host: host}}
		if offers {
			rs = append(rs, Record{Name: id + "." + name, Addr: addr, ContainerID: id, Host: host},
				Record{Name: service, Port: 80, Target: id + "." + name, ContainerID: id, Host: host})
		}
		return rs
	}
	s, addr := start(t, Options{})

	for _, c := range []struct {
		other []Record
		want  string
	}{
		{nil, "web"},
		{container("b", "2", "www", true), "web www"},
		{container("b", "2", "web", true), "a.web b.web"},
		{container("b", "2", "web", false), "a.web"},
		{container("b", "failed", "web", true), "web"},
		{[]Record{{Name: "web.weft.local.", Addr: netip.MustParseAddr("2001:db8::1"), Host: "2"}}, "a.web"},
	} {
		e := NewTable(DefaultDomain, nil, append(container("a", "1", "web", true), c.other...)).Edit()
		e.SetHost("failed", HostState{Hidden: true})
		s.SetTable(e.Done())

		m := ask(t, "udp", addr, question(service, miekg.TypeSRV))
		var targets, glued []string
		for _, rr := range m.Answer {
			srv := rr.(*miekg.SRV)
			if got := fmt.Sprint(srv.Priority, srv.Weight, srv.Port); got != "0 1 80" {
				t.Errorf("priority, weight and port = %s, want 0 1 80", got)
			}
			targets = append(targets, srv.Target)
		}
		for _, rr := range m.Extra {
			glued = append(glued, rr.Header().Name)
		}
		if !slices.Equal(targets, glued) {
			t.Errorf("the targets are %v, but the additional records are for %v", targets, glued)
		}
		slices.Sort(targets)
		if got := strings.ReplaceAll(strings.Join(targets, " "), ".weft.local.", ""); got != c.want {
			t.Errorf("beside %v: targets %q, want %q", c.other, got, c.want)
		}
	}
}
