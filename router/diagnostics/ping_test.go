package diagnostics

import (
	"errors"
	"net/netip"
	"testing"

	"weft/api"
	"weft/api/report"
	"weft/dns"
	"weft/dns/directory"
)

// The test checks which arguments `weft ping` accepts as a host, or as a container on a host.
func TestPingable(t *testing.T) {
	const self, two, three, twin = "k3v7q2m5x4n6p8r9", "7qk2aaaaaaaaaaaa", "9w1caaaaaaaaaaaa", "4444aaaaaaaaaaaa"
	at := netip.MustParseAddr("10.40.0.1")
	rep := report.Report{
		Router: report.Router{
			ID: self,
			Peers: []report.Peer{{ID: self, Nickname: "host1", Self: true}, {ID: two, Nickname: "host2"},
				{ID: "5555aaaaaaaaaaaa", Nickname: "host2", State: "evicted"},
				{ID: three, Nickname: "twin"}, {ID: twin, Nickname: "twin"}},
		},
		DNS: &report.DNS{
			Domain: "weft.local.",
			Entries: []report.DNSEntry{
				{Name: "db", Address: at, Container: "aaaaaaaaaaaa", Peer: three, Hidden: true},
				{Name: "db", Address: at.Next(), Container: "bbbbbbbbbbbb", Peer: two},
				{Name: "host2", Address: at.Next(), Container: "cccccccccccc", Peer: three},
				{Name: "near", Address: at.Next(), Container: "dddddddddddd", Peer: self},
				{Name: "printer", Address: netip.MustParseAddr("192.0.2.7"), Peer: two},
			},
		},
		Attachments: []report.Attachment{{Container: "netns:/near", Running: true, Names: []string{"near.weft.local."}}},
	}

	usual := netip.MustParsePrefix("10.32.0.0/12")
	table := dns.NewTable("weft.local.", nil, nil).Edit()
	table.SetSubnet(usual)
	table.SetHost(three, dns.HostState{Hidden: true})
	for _, e := range rep.DNS.Entries {
		if err := table.Add(dns.Record{Name: e.Name + ".weft.local.", Addr: e.Address, ContainerID: e.Container, Host: e.Peer}); err != nil {
			t.Fatal(err)
		}
	}
	names := directory.Directory{Table: table.Done(), Networks: directory.NewNetworks(usual, nil)}

	for name, want := range map[string]struct {
		host string
		code int
	}{
		"host2":         {two, 0},
		three:           {three, 0},
		"db":            {two, 0},
		"db.weft":       {two, 0},
		"db.shop":       {"", 404},
		"DB.weft.local": {two, 0},
		"10.40.0.1":     {three, 0},
		"aaaaaaaaaaaa":  {three, 0},
		"twin":          {"", 409},
		"host1":         {"", 409},
		"near":          {"", 409},
		"nobody":        {"", 404},
		"printer":       {"", 404},
		"":              {"", 404},
	} {
		got, err := resolvePingTarget(rep, names, name)
		e, _ := errors.AsType[*api.Error](err)
		if got.Peer != want.host {
			t.Errorf("%q: Peer = %v, want %v", name, got.Peer, want.host)
		}
		if want.code == 0 {
			if err != nil {
				t.Errorf("%q: resolvePingTarget: %v", name, err)
			}
			continue
		}
		if e == nil || e.HTTPStatus != want.code {
			t.Errorf("%q: error = %v, want status %d", name, err, want.code)
		} else if e.HintText == "" {
			t.Errorf("%q: the error %q has no hint", name, err)
		}
	}
}
