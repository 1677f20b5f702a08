package webui

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api/report"
)

// generated returns the report of a mesh with the given numbers of hosts and containers, the given number of seconds
// after its start. Of every 100 hosts, 5 are relayed, 2 are unreachable and 1 has stopped.
func generated(hosts, containers, seconds int) report.Report {
	sites := []string{"ber", "fra", "par", "waw"}
	services := []string{"web", "api", "db", "cache", "queue", "mail", "shop", "search"}
	rep := report.Report{Version: "test", DNS: &report.DNS{Domain: "weft.local."}}
	rep.IPAM = &report.IPAM{Range: "10.32.0.0/12", DefaultSubnet: "10.32.0.0/12"}
	rep.IPAM.SetState(report.IPAMState{Code: report.IPAMReady, Message: "ready"})
	rep.Router.Notices = []string{"the addresses of ber-07 overlap those of eth1: 10.33.0.0/16; try: `weft doctor` there"}
	rep.Router.FastPath.Reason = "not used in node mode"

	name := func(i int) string { return fmt.Sprintf("%s-%02d", sites[i%len(sites)], i/len(sites)+1) }
	for i := range hosts {
		id := fmt.Sprintf("%016d", i)
		member := report.Peer{ID: id, Nickname: name(i), Self: i == 0, State: "alive", Version: "0.4.0", Endpoints: []string{fmt.Sprintf("192.0.2.%d:6783", i+1)}}
		conn := report.Connection{
			Peer:     id,
			Nickname: member.Nickname,
			State:    "established",
			Path:     "direct",
			Endpoint: member.Endpoints[0],
			MTU:      1420,
			RTT:      time.Duration(300+137*i%9000) * time.Microsecond,
		}
		switch {
		case i%100 == 37:
			member.State, conn.State, conn.Error = "left", "failed", "stopped"
		case i%50 == 11:
			member.State, conn.State, conn.Error = "failed", "failed", "no sign of life"
		case i%20 == 18:
			conn.Path, conn.Via = "relay", name(2)
		}
		if conn.State == "established" {
			speed := 200 // bytes per second of control traffic
			if i%7 == 3 {
				speed = 3000 << (i % 13)
			}
			conn.RxBytes, conn.TxBytes = int64(seconds*speed), int64(seconds*speed/3)
		}

		rep.Router.Peers = append(rep.Router.Peers, member)
		if i == 0 {
			rep.Router.ID, rep.Router.Nickname = id, member.Nickname
		} else {
			rep.Router.Connections = append(rep.Router.Connections, conn)
		}
		rep.IPAM.Owners = append(rep.IPAM.Owners, report.Owner{ID: id, Nickname: member.Nickname, IPs: uint64((1 << 20) / hosts), Percent: 100 / float64(hosts), Active: -1, Reachable: conn.State == "established"})
	}

	for i := range containers {
		e := report.DNSEntry{
			Name:      services[(i*7+i/hosts)%len(services)],
			Type:      "A",
			Address:   netip.AddrFrom4([4]byte{10, 32 + byte(i>>16), byte(i >> 8), byte(i)}),
			Container: strings.Repeat(fmt.Sprintf("%08x", 0x9e3779b1*uint32(i+1)), 8),
			Peer:      rep.Router.Peers[i%hosts].ID,
		}
		e.Subnet = netip.MustParsePrefix(rep.IPAM.DefaultSubnet)
		e.Hidden = rep.Router.Peers[i%hosts].State != "alive"
		rep.DNS.Entries = append(rep.DNS.Entries, e)
		if i%hosts == 0 {
			rep.Attachments = append(rep.Attachments, report.Attachment{Container: e.Container, Running: true, Names: []string{e.Name + ".weft.local."}, Addresses: []netip.Prefix{netip.PrefixFrom(e.Address, 12)}})
		}
	}

	rep.Attachments = append(rep.Attachments, report.Attachment{Container: "weft:publish", Running: true, Addresses: []netip.Prefix{netip.MustParsePrefix("10.40.0.1/12")}})
	slices.SortStableFunc(rep.DNS.Entries, func(a, b report.DNSEntry) int { return strings.Compare(a.Name, b.Name) })
	return rep
}
