package attach

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"weft/api/report"
	"weft/dns"
	"weft/dns/directory"
	"weft/internal/advice"
)

// Releases up to 0.16.0 also registered the first label of a hostname with dots, so a proxy with the hostname
// wiki.example.com became a replica of its backend wiki. Their containers keep the short name until they are recreated.

// HostnameNotices reports the running containers whose hostname, by its first label, gives them the name of another
// workload on the same network.
func (m *Manager) HostnameNotices(names directory.Directory) (out []report.Notice) {
	allRecords := sync.OnceValue(names.Table.Records)
	for _, a := range m.store.all() {
		if !a.running || a.Docker.Hostname == "" {
			continue
		}
		label, _, _ := strings.Cut(a.Docker.Hostname, ".")
		other, found := a.findNamesake(label, names, allRecords)
		if !found {
			continue
		}

		out = append(out, report.Notice{
			Code: report.NoticeHostnameCollision,
			Message: fmt.Sprintf("container %s has the hostname %s, which also gives it the DNS name %s, "+
				"so it shares the traffic and access of the %[3]s at %v",
				a.displayName(), a.Docker.Hostname, label, other),
			Hint: "recreate it, with the network alias " + label + " if it is a replica" + advice.ContainerLoss,
		})
	}

	slices.SortFunc(out, report.Notice.Compare)
	return out
}

// findNamesake returns the address of a workload that shares the name label with the container, on one of its networks.
// It skips workloads that also have a longer name with that first label. They are replicas, or like www.a.example and
// www.b.example, whose short name no client uses.
func (a *attachment) findNamesake(
	label string, names directory.Directory, allRecords func() []dns.Record,
) (netip.Addr, bool) {
	workloads := names.Find(label).Workloads()
	var subnets []netip.Prefix
	for _, w := range workloads {
		if hasAddr(a.Addrs, w.Addr) {
			subnets = append(subnets, w.Subnet)
		}
	}

	fqdn := label + "." + names.Table.Domain()
	for _, w := range workloads {
		// A static record has no subnet, and resolves on all networks.
		collides := slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p == w.Subnet || w.ID == "" })
		// The records of an unreachable host are missing from allRecords.
		if !collides || hasAddr(a.Addrs, w.Addr) || w.State == directory.Unreachable {
			continue
		}

		isLongerName := func(r dns.Record) bool {
			return r.Addr == w.Addr && r.Name != fqdn && strings.HasPrefix(r.Name, label+".")
		}
		if !slices.ContainsFunc(allRecords(), isLongerName) {
			return w.Addr, true
		}
	}
	return netip.Addr{}, false
}
