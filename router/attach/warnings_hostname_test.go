package attach

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"weft/dns"
	"weft/dns/directory"
	"weft/docker"
	"weft/router/payload"
)

func TestHostnameCollision(t *testing.T) {
	// remote returns the records of a container on another host.
	remote := func(addr string, names ...string) (records []dns.Record) {
		for _, name := range names {
			records = append(records,
				dns.Record{Name: name + ".weft.local.", Addr: netip.MustParseAddr(addr), PrefixLen: 24, ContainerID: "remote", Host: "host2"})
		}
		return records
	}
	static := dns.Record{Name: "wiki.weft.local.", Addr: netip.MustParseAddr("192.0.2.7"), Host: "host2"}

	for _, tt := range []struct {
		name       string
		domainname string
		others     []dns.Record
		want       string
	}{
		{"a backend", "example.test", remote("10.32.1.9", "wiki"), "wiki.example.test, which also gives it the DNS name wiki, so it shares the traffic and access of the wiki at 10.32.1.9"},
		{"a static record", "example.test", []dns.Record{static}, "at 192.0.2.7"},
		{"no namesake", "example.test", remote("10.32.1.9", "db"), ""},
		{"another network", "example.test", remote("10.32.2.9", "wiki"), ""},
		{"a replica", "example.test", remote("10.32.1.9", "wiki", "wiki.example.test"), ""},
		{"another site", "example.test", remote("10.32.1.9", "wiki", "wiki.example.org"), ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addr := pfx("10.32.1.5/24")
			ctr := docker.Container{
				ID:         dockerID("c1"),
				Name:       "proxy",
				Hostname:   "wiki",
				Domainname: tt.domainname,
				Networks:   []docker.Network{{ID: "shop", Names: []string{"wiki." + tt.domainname}}},
			}
			a := &attachment{Key: ctr.ID, Name: ctr.Name, running: true, Networks: []endpoint{{Network: "shop", Addr: addr.Addr()}}}
			a.Docker.Hostname = "wiki." + tt.domainname // as release 0.16.0 has stored it
			a.addAddr(addr, false)
			a.nameAllAddrs(dockerSpec(ctr).defaultName(domain))
			a.applyDocker(ctr, domain)
			h := joined(t)
			h.stored(a)

			records := tt.others
			a.emitResolvable(domain, func(netip.Addr) bool { return false }, func(k payload.NameKey) {
				records = append(records, dns.Record{Name: k.Name, Addr: k.Addr, PrefixLen: 24, ContainerID: k.Container, Host: "host1"})
			})
			notices := h.HostnameNotices(directory.Directory{Table: dns.NewTable(domain, nil, records)})
			if got := fmt.Sprint(notices); !strings.Contains(got, tt.want) || (len(notices) == 0) != (tt.want == "") {
				t.Errorf("got %s, want %q", got, tt.want)
			}
		})
	}
}

func TestWholeHostnameIsRegistered(t *testing.T) {
	for _, tt := range []struct{ whole, domainname, stored, want string }{
		{"wiki.example.test", "example.test", "", "wiki.example.test"},
		{"wiki.example.test", "example.test", "wiki.example.test", "wiki"},
		{"wiki", "example.test", "", "wiki"}, // with --domainname
		{"wiki.dev.weft.local", "dev.weft.local", "", "wiki"},
		{"wiki.weft.internal", "weft.internal", "", "wiki"},
	} {
		ctr := docker.Container{ID: dockerID("c1"), Hostname: "wiki", Domainname: tt.domainname, WholeHostname: tt.whole}
		a := &attachment{Key: ctr.ID, Networks: []endpoint{{Network: "shop"}}, Docker: dockerView{Hostname: tt.stored}}
		// A later inspection must come to the same result.
		for range 2 {
			a.applyDocker(ctr, domain)
			if got := strings.Join(a.Aliases, " "); got != tt.want+".weft.local." {
				t.Errorf("%+v: the aliases are %q", tt, got)
			}
		}
	}
}
