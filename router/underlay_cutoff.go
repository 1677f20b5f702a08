package router

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"weft/dns"
	"weft/host"
	"weft/router/internal/abridge"
	"weft/router/report"
)

// The mesh takes the host's traffic to every address of its range that the host has reached through a default route.
// This file finds such addresses that the host is known to need.

// maxCutOff limits the addresses that a refusal names.
const maxCutOff = 3

// cutOff is an address that the host would lose.
type cutOff struct {
	role string
	addr netip.Addr
}

// findCutOff returns the addresses in a range that the host needs and would lose. used has all addresses that the host
// is known to need, in any range. It takes a second if a DNS server in the range is silent.
func (u *underlay) findCutOff(whole netip.Prefix) (lost []cutOff, used []netip.Addr) {
	if u.member.Lost { // a member always starts
		return nil, nil
	}
	servers := dns.HostServers()
	// A silent server may be a container on the mesh that the host is about to join.
	replies := make([]bool, len(servers))
	var probes sync.WaitGroup
	for i, a := range servers {
		if whole.Contains(a) && host.Captures(a) {
			probes.Go(func() { replies[i] = dns.Replies(a) })
		}
	}
	probes.Wait()
	for i, a := range servers {
		if replies[i] {
			lost = append(lost, cutOff{"the DNS server", a})
		}
	}
	if u.o.Node { // its sockets name Services, whose addresses kube-proxy translates before they can reach the mesh
		return lost, servers
	}
	peers, captured, err := host.TCPPeers(whole)
	if err != nil {
		u.log.Warn("cannot check whether the mesh would break this host's TCP connections", "err", err)
	}
	for _, a := range captured {
		if !slices.ContainsFunc(lost, func(c cutOff) bool { return c.addr == a }) {
			lost = append(lost, cutOff{"the TCP peer", a})
		}
	}
	return lost, append(servers, peers...)
}

// describeCutOff names the first lost addresses, and returns the advice that keeps them reachable.
func describeCutOff(whole netip.Prefix, lost []cutOff) (names, advice string) {
	var all, commands []string
	for i, c := range lost {
		all = append(all, fmt.Sprint(c.role, " ", c.addr))
		if i < maxCutOff {
			commands = append(commands, host.BypassCommand(c.addr, whole))
		}
	}
	return abridge.List(all, maxCutOff, " and "), bypassAdvice(commands...)
}

func bypassAdvice(commands ...string) string {
	return "run `" + strings.Join(commands, " && ") + "`, and add that to this host's network configuration"
}

// cutOffNotices name the host's DNS servers that the mesh has cut off. They send no query.
func (r *reporter) cutOffNotices(c *host.Config) (out []report.Notice) {
	reachesContainers := c.Node.Enabled || len(c.Exposure.Addrs) > 0
	for _, a := range dns.HostServers() {
		i := slices.IndexFunc(c.Covered, func(p netip.Prefix) bool { return p.Contains(a) })
		if i < 0 || r.host.Reaches(a) {
			continue
		}
		ifContainer := "run `weft expose`"
		if reachesContainers {
			if r.mayBeContainer(a) {
				continue
			}
			ifContainer = "start it"
		}
		out = append(out, report.Notice{
			Code: report.NoticeDNSServerCutOff,
			Message: fmt.Sprintf("this host's DNS server %v is unreachable, because its address is in the mesh's %v",
				a, c.Covered[i]),
			Hint: "if it is outside the mesh, " + bypassAdvice(host.BypassCommand(a, c.Covered[i])) +
				"; if it is a container, " + ifContainer,
		})
	}
	return out
}

// mayBeContainer reports whether a container's name has an address. Without DNS, that is unknown.
func (r *reporter) mayBeContainer(a netip.Addr) bool {
	if r.o.NoDNS {
		return true
	}
	table, _ := r.names.Table()
	return slices.ContainsFunc(table.Records(), func(n dns.Record) bool { return n.Addr == a && n.Owner != "" })
}
