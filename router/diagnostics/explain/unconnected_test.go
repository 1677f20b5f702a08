package explain

import (
	"net/netip"
	"strings"
	"testing"

	"weft/dns/directory"
)

func TestAmbiguousSourceNamesTheUnconnectedService(t *testing.T) {
	on := func(network, addr string) end {
		p := netip.MustParsePrefix(addr)
		s := directory.Service{Name: "web", Network: network, Subnet: p.Masked(), Workloads: []directory.Workload{{ID: addr}}}
		return end{addr: p.Addr(), subnet: p.Masked(), service: s}
	}
	sources := []end{on("shop", "10.40.0.1/22"), on("blog", "10.41.0.1/22")}
	got := unconnectedNote(sources, []end{on("shop", "10.40.0.2/22")})
	if len(got) != 1 || !strings.HasSuffix(got[0].Text, "cannot connect: web.blog") {
		t.Errorf("with a target on shop, got %+v, want web.blog named", got)
	}
	if got := unconnectedNote(sources, sources); got != nil {
		t.Errorf("with a target on each network, got %+v, want nothing", got)
	}
}
