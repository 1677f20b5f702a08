package page

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/router/report"
)

// generated returns the report of a mesh with the given numbers of hosts and containers, the given number of seconds
// after its start. Of every 100 hosts, 5 are relayed, 2 are unreachable and 1 has stopped.
func generated(hosts, containers, seconds int) report.Report {
	sites := []string{"ber", "fra", "par", "waw"}
	services := []string{"web", "api", "db", "cache", "queue", "mail", "shop", "search"}
	r := report.Report{Version: "test", IPAM: &report.IPAM{Status: "ready", Range: "10.32.0.0/12", DefaultSubnet: "10.32.0.0/12"}, DNS: &report.DNS{Domain: "weft.local."}}
	r.Router.Notices = []string{"the addresses of ber-07 overlap those of eth1: 10.33.0.0/16; try: `weft doctor` there"}
	r.Router.FastPath.Reason = "not used in node mode"
	name := func(i int) string { return fmt.Sprintf("%s-%02d", sites[i%len(sites)], i/len(sites)+1) }
	for i := range hosts {
		id := fmt.Sprintf("%016d", i)
		p := report.Peer{ID: id, Nickname: name(i), Self: i == 0, State: "alive", Version: "0.4.0", Endpoints: []string{fmt.Sprintf("192.0.2.%d:6783", i+1)}}
		c := report.Connection{Peer: id, Nickname: p.Nickname, State: "established", Path: "direct", Endpoint: p.Endpoints[0], MTU: 1420,
			RTT: time.Duration(300+137*i%9000) * time.Microsecond}
		switch {
		case i%100 == 37:
			p.State, c.State, c.Error = "left", "failed", "stopped"
		case i%50 == 11:
			p.State, c.State, c.Error = "failed", "failed", "no sign of life"
		case i%20 == 18:
			c.Path, c.Endpoint = "relay", "via "+name(2)
		}
		if c.State == "established" {
			speed := 200 // bytes per second of control traffic
			if i%7 == 3 {
				speed = 3000 << (i % 13)
			}
			c.RxBytes, c.TxBytes = int64(seconds*speed), int64(seconds*speed/3)
		}
		r.Router.Peers = append(r.Router.Peers, p)
		if i == 0 {
			r.Router.ID, r.Router.Nickname = id, p.Nickname
		} else {
			r.Router.Connections = append(r.Router.Connections, c)
		}
		r.IPAM.Owners = append(r.IPAM.Owners, report.Owner{ID: id, Nickname: p.Nickname, IPs: uint64((1 << 20) / hosts), Percent: 100 / float64(hosts), Active: -1, Reachable: c.State == "established"})
	}
	for i := range containers {
		e := report.DNSEntry{Name: services[(i*7+i/hosts)%len(services)], Type: "A", Address: netip.AddrFrom4([4]byte{10, 32 + byte(i>>16), byte(i >> 8), byte(i)}),
			Container: strings.Repeat(fmt.Sprintf("%08x", 0x9e3779b1*uint32(i+1)), 8), Peer: r.Router.Peers[i%hosts].ID}
		e.Subnet = netip.MustParsePrefix(r.IPAM.DefaultSubnet)
		e.Hidden = r.Router.Peers[i%hosts].State != "alive"
		r.DNS.Entries = append(r.DNS.Entries, e)
		if i%hosts == 0 {
			r.Attachments = append(r.Attachments, report.Attachment{Container: e.Container, Running: true, Names: []string{e.Name + ".weft.local."}, Addresses: []netip.Prefix{netip.PrefixFrom(e.Address, 12)}})
		}
	}
	r.Attachments = append(r.Attachments, report.Attachment{Container: "weft:publish", Running: true, Addresses: []netip.Prefix{netip.MustParsePrefix("10.40.0.1/12")}})
	slices.SortStableFunc(r.DNS.Entries, func(a, b report.DNSEntry) int { return strings.Compare(a.Name, b.Name) })
	return r
}
