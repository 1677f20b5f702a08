package report

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/internal/stringers"
)

// Workload is a row of `weft containers`: a container, pod or network namespace.
type Workload struct {
	Name   string `json:"Name"` // the runtime's name for it if known, or else its canonical DNS name, or else ID
	ID     string `json:"ID"`   // as in Container
	Host   string `json:"Host"` // as in Host.Name
	HostID string `json:"HostID"`
	// Networks holds the names of its networks, or their subnets if they have none, in the order of Addresses.
	Networks      []string     `json:"Networks"`
	Addresses     []netip.Addr `json:"Addresses"`
	IPv6Addresses []netip.Addr `json:"IPv6Addresses,omitempty"`
	Names         []string     `json:"Names"`            // its DNS names, without the mesh domain
	Health        string       `json:"Health"`           // one of the Replica constants, or WorkloadStopped
	Access        *Access      `json:"Access,omitempty"` // nil if it is unknown
	Copy          string       `json:"Copy,omitempty"`   // as in Copy.Role, if its Compose service has state

	State string `json:"State,omitempty"` // the reason for Health, if one of the constants below gives it
}

// The values of Workload.State.
const (
	WorkloadPaused       = "paused"
	WorkloadRestarting   = "restarting"   // it has exited, and Docker is about to start it again
	WorkloadDisconnected = "disconnected" // it runs, but has no address on its weft networks
)

func (w Workload) key() containerKey { return containerKey{w.HostID, w.ID} }

// Matches reports whether a word occurs in one of the row's columns, or in the workload's ID or DNS names.
func (w Workload) Matches(word string) bool {
	addrs := stringers.Strings(slices.Concat(w.Addresses, w.IPv6Addresses))
	cells := []string{w.Name, w.Host, cmp.Or(w.State, w.Health)}
	// A short word, such as "db", occurs in many IDs by chance.
	isID := len(word) >= 4 && strings.HasPrefix(w.ID, word)
	return isID || anyContains(word, slices.Concat(cells, w.Networks, addrs, w.Names, w.Access.Words())...)
}

// WorkloadStopped is the Health of a workload that is not running.
const WorkloadStopped = "stopped"

// Access describes what the firewall enforces for a workload.
type Access struct {
	Restricted bool     `json:"Restricted"`        // it accepts only the connections that Rules allow
	Audited    bool     `json:"Audited,omitempty"` // it has no rules, and `weft denied` lists its clients
	Rules      []string `json:"Rules,omitempty"`
	Problem    string   `json:"Problem,omitempty"`  // why its rules are not applied, so that it accepts nothing
	Policies   []string `json:"Policies,omitempty"` // the NetworkPolicies that isolate it, as NAMESPACE/NAME
}

// Words returns the entries of the column ACCESS.
func (a *Access) Words() (words []string) {
	switch {
	case a == nil:
		return nil
	case a.Audited && len(a.Policies) == 0:
		return []string{"(open, audited)"}
	case !a.Restricted && len(a.Policies) == 0:
		return []string{"(open)"}
	case a.Restricted && len(a.Rules) == 0:
		return []string{"(closed)"}
	}

	for _, p := range a.Policies {
		words = append(words, "policy("+p+")")
	}
	return append(words, a.Rules...)
}

// auditedNames returns the names of the workloads that have the label weft.audit and no rules.
func auditedNames(attachments []Attachment) (names []string) {
	for _, a := range attachments {
		if a.Access != nil && a.Access.Audited {
			names = append(names, cmp.Or(a.Name, ShortContainer(a.Container)))
		}
	}
	return names
}

// IsInfrastructure reports whether a key holds addresses without being a workload: it belongs to a namespace of the
// router, such as that of published ports, or to a reservation or a WireGuard client.
func IsInfrastructure(key string) bool {
	return strings.HasPrefix(key, "weft:") || strings.HasPrefix(key, "held:") || strings.HasPrefix(key, ClientPrefix)
}

// Workloads returns the workloads that a report knows, sorted by name and host: this host's, and those with DNS records
// on the other members. [Inventory.Workloads] completes them. [Containers] also lists the hosts that have left, and
// infrastructure, such as WireGuard clients and the router's own namespaces.
func Workloads(r Report) []Workload {
	members := membersByID(r)
	networks := r.networkIndex()
	copies := copiesByContainer(r.Copies)

	// Index what Containers lacks: the attachments of this host, the subnet of each address, and the canonical name of
	// each container, which is the main one among its DNS names.
	attachments := map[containerKey]Attachment{}
	canonicalNames := map[containerKey]string{}
	subnets := map[hostAddr]netip.Prefix{}
	for _, a := range r.Attachments {
		attachments[containerKey{r.Router.ID, ShortContainer(a.Container)}] = a
	}
	for _, a := range addressesInUse(r) {
		subnets[a.hostAddr] = a.subnet
	}

	if r.DNS != nil {
		for _, e := range r.DNS.Entries {
			if e.Canonical {
				canonicalNames[containerKey{e.Peer, ShortContainer(e.Container)}] = strings.TrimSuffix(e.Name, ".")
			}
		}
	}

	all := []Workload{}
	for _, container := range Containers(r) {
		host, isMember := members[container.Host]
		if !isMember || IsInfrastructure(container.Container) {
			continue
		}

		key := containerKey{container.Host, container.Container}
		workload := Workload{
			ID:            container.Container,
			Host:          host.displayName(),
			HostID:        container.Host,
			Addresses:     slices.SortedFunc(slices.Values(container.Addresses), netip.Addr.Compare),
			IPv6Addresses: slices.SortedFunc(slices.Values(container.IPv6Addresses), netip.Addr.Compare),
			Health:        healthOf(container, host),
			Access:        attachments[key].Access,
			Copy:          copies[key].Role,
		}
		for _, a := range workload.Addresses {
			subnet := subnets[hostAddr{container.Host, a}]
			name := cmp.Or(networks.Name(subnet), stringIfValid(subnet))
			if name != "" && !slices.Contains(workload.Networks, name) {
				workload.Networks = append(workload.Networks, name)
			}
		}

		var firstName string
		workload.Names, firstName = r.shortNames(container.Container, container.Names)

		// The name in the attachment is the best, but only this host's containers have one. DNS names come next.
		workload.Name = cmp.Or(attachments[key].Name, canonicalNames[key], firstName, workload.ID)
		all = append(all, workload)
	}

	// Containers is sorted by host, and the stable sort keeps that order within a name.
	slices.SortStableFunc(all, func(a, b Workload) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// shortNames returns a container's DNS names without the domain, and the first that is no wildcard, which can serve as
// the workload's name.
func (r Report) shortNames(id string, fqdns []string) (names []string, first string) {
	domainSuffix := ""
	if r.DNS != nil {
		domainSuffix = "." + strings.TrimSuffix(r.DNS.Domain, ".")
	}

	for _, name := range fqdns {
		// A name that begins with the container's ID is only the target of its SRV records.
		if strings.HasPrefix(name, id+".") {
			continue
		}
		name = strings.TrimSuffix(strings.TrimSuffix(name, "."), domainSuffix)
		names = append(names, name)
		if first == "" && !strings.HasPrefix(name, "*") {
			first = name
		}
	}
	return names, first
}

// DescribeUnlisted returns a line that counts the running containers which Workloads lacks, or "" if there are none.
func (inv Inventory) DescribeUnlisted() string {
	r := inv.Report
	if r.DNS == nil {
		return ""
	}

	var counts []string
	for _, host := range sortedMembers(r) {
		if n := r.DNS.Unnamed[host.ID]; n > 0 && inv.Occupants[host.ID] == nil {
			counts = append(counts, fmt.Sprintf("%d on %s", n, host.displayName()))
		}
	}
	if len(counts) == 0 {
		return ""
	}
	return OneLine("Containers without a DNS name are listed only on their own host: "+abridgedList(counts)) + ".\n"
}

// healthOf returns Workload.Health. While a host's router is down, nothing updates the state of its containers.
func healthOf(c Container, host Peer) string {
	switch {
	case c.State != "running":
		return c.State
	case host.RouterDown:
		return ReplicaUnknown
	}
	return ReplicaHealthy
}

// RenderWorkloads formats the table that `weft containers` prints. If the networks and addresses leave too little room
// for the access rules, it shows only the first network and address of each workload.
func RenderWorkloads(workloads []Workload) string {
	const accessWidth = 20
	access := [][]string{{"ACCESS"}}
	for _, w := range workloads {
		access = append(access, w.Access.Words())
	}

	// The columns NETWORKS and ADDRESSES are lists too. They are cut to one entry each if ACCESS needs the room.
	rows := workloadRows(workloads, shortList)
	if roomAfter(rows) < maxWidth(0, access, func(words []string) string { return fitList(words, accessWidth) }) {
		rows = workloadRows(workloads, func(words []string) string { return fitList(words, 0) })
	}
	return renderWithLists(rows, access)
}

func workloadRows(workloads []Workload, formatList func([]string) string) [][]string {
	rows := [][]string{{"NAME", "HOST", "NETWORKS", "ADDRESSES", "HEALTH"}}
	for _, w := range workloads {
		addrs := stringers.Strings(w.Addresses)
		health := cmp.Or(w.State, w.Health)
		rows = append(rows, []string{w.Name, w.Host, formatList(w.Networks), formatList(addrs), health})
	}
	return rows
}
