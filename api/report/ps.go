package report

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"weft/dns/directory"
	"weft/internal/prefixes"
	"weft/internal/stringers"
)

// Container is a row of `weft ps --all`. Containers on other hosts are known only from their DNS records.
type Container struct {
	Host      string       `json:"Host"`      // peer ID
	Nickname  string       `json:"Nickname"`  // of the host
	Container string       `json:"Container"` // ID, netns:/path or pid:N; of other hosts', the first 12 digits of an ID
	State     string       `json:"State"`     // "running", "stopped" or "unhealthy"; "unreachable" if its host is
	Addresses []netip.Addr `json:"Addresses"`
	Names     []string     `json:"Names"`
	Networks  []string     `json:"Networks,omitempty"` // of Addresses: their names, or their subnets if they have none

	IPv6Addresses []netip.Addr `json:"IPv6Addresses,omitempty"` // the counterparts of the dual-stack Addresses
}

// SetNetworks sets Networks in attachments, from their addresses, r.Networks and r.Misplaced.
func (r Report) SetNetworks(attachments []Attachment) {
	networks := r.networkIndex()
	for i, a := range attachments {
		var c Container
		for _, p := range a.Addresses {
			if !slices.Contains(r.Misplaced, p) {
				c.addNetwork(networks, p)
			}
		}
		attachments[i].Networks = c.Networks
	}
}

// addNetwork adds the network of one of the container's addresses to c.Networks, which stays sorted and distinct.
func (c *Container) addNetwork(networks directory.Networks, subnet netip.Prefix) {
	name := cmp.Or(networks.Name(subnet), stringIfValid(subnet.Masked()))
	if i, known := slices.BinarySearch(c.Networks, name); !known && name != "" {
		c.Networks = slices.Insert(c.Networks, i, name)
	}
}

// Containers returns the local attachments and the containers that other hosts have DNS records for, sorted by host
// and container.
func Containers(r Report) []Container {
	out := []Container{}
	networks := r.networkIndex()
	fromDNS := namedContainers(r, networks)

	// This host's containers come from its attachments, which include the stopped and the nameless ones.
	for _, attachment := range r.Attachments {
		container := Container{
			Host:      r.Router.ID,
			Nickname:  r.Router.Nickname,
			Container: ShortContainer(attachment.Container),
			State:     "stopped",
			Names:     slices.Clone(attachment.Names),
		}
		if attachment.Running {
			container.State = "running"
			if announced := fromDNS[containerKey{container.Host, container.Container}]; announced != nil {
				// Its DNS records carry its health, so the state is shown as the other hosts see it.
				container.State = announced.State
			}
		}

		for _, p := range attachment.Addresses {
			container.Addresses = append(container.Addresses, p.Addr())
			// A misplaced address is disconnected, so it puts the container on no network.
			if !slices.Contains(r.Misplaced, p) {
				container.addNetwork(networks, p)
			}
		}
		container.IPv6Addresses = prefixes.Addrs(attachment.IPv6Addresses)
		out = append(out, container)
	}

	// Other hosts' containers are known only from their DNS records.
	for _, c := range fromDNS {
		if c.Host != r.Router.ID {
			out = append(out, *c)
		}
	}

	slices.SortFunc(out, func(a, b Container) int {
		return cmp.Or(cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.Host, b.Host),
			cmp.Compare(a.Container, b.Container))
	})
	return out
}

// namedContainers groups the DNS records of all hosts by container.
func namedContainers(r Report, networks directory.Networks) map[containerKey]*Container {
	all := map[containerKey]*Container{}
	if r.DNS == nil {
		return all
	}

	nicknames := map[string]string{}
	for _, p := range r.Router.Peers {
		nicknames[p.ID] = p.Nickname
	}

	for _, entry := range addressEntries(r) {
		// A static record belongs to no container.
		if entry.ID == "" {
			continue
		}

		key := containerKey{entry.Host, ShortContainer(entry.ID)}
		container := all[key]
		if container == nil {
			container = &Container{
				Host:      entry.Host,
				Nickname:  nicknames[entry.Host],
				Container: key.container,
				State:     "running",
			}
			all[key] = container
		}

		// A container has a record for each name and address. One bad record sets the state of the whole container.
		if entry.State == directory.Unhealthy || entry.State == directory.Unreachable {
			container.State = string(entry.State)
		}
		if !slices.Contains(container.Addresses, entry.Addr) {
			container.Addresses = append(container.Addresses, entry.Addr)
			container.addNetwork(networks, entry.Subnet)
		}
		if name := qualifyName(entry.Name, r.DNS.Domain); !slices.Contains(container.Names, name) {
			container.Names = append(container.Names, name)
		}
	}

	// The entries above lack the IPv6 addresses, so those come from the records themselves.
	for _, e := range r.DNS.Entries {
		c := all[containerKey{e.Peer, ShortContainer(e.Container)}]
		if c != nil && e.IPv6Address.IsValid() && !slices.Contains(c.IPv6Addresses, e.IPv6Address) {
			c.IPv6Addresses = append(c.IPv6Addresses, e.IPv6Address)
		}
	}
	return all
}

// qualifyName returns the fully qualified form of a name, since the report omits the mesh domain.
func qualifyName(name, domain string) string {
	if strings.HasSuffix(name, ".") {
		return name
	}
	return name + "." + strings.TrimSuffix(domain, ".") + "."
}

// RenderContainers formats one line per container: host, ID, state, addresses, names, and networks=NAME,….
func RenderContainers(all []Container) string {
	var b strings.Builder
	addresses := func(c Container) string {
		return strings.Join(stringers.Strings(c.Addresses), ",")
	}

	hostWidth := maxWidth(8, all, func(c Container) string { return cmp.Or(c.Nickname, c.Host) })
	idWidth := maxWidth(12, all, func(c Container) string { return c.Container })
	stateWidth := maxWidth(7, all, func(c Container) string { return c.State })
	addrWidth := maxWidth(12, all, addresses)

	for _, c := range all {
		// Drop the trailing dot of each name.
		names := strings.ReplaceAll(strings.Join(c.Names, " ")+" ", ". ", " ")
		if len(c.Networks) > 0 {
			names = strings.TrimLeft(names, " ") + "networks=" + strings.Join(c.Networks, ",")
		}
		line := strings.Join([]string{padRight(cmp.Or(c.Nickname, c.Host), hostWidth), padRight(c.Container, idWidth),
			padRight(c.State, stateWidth), padRight(addresses(c), addrWidth), names}, " ")
		b.WriteString(strings.TrimRight(OneLine(line), " ") + "\n")
	}
	return b.String()
}

// RenderPS formats one line per running container: ID, MAC address and CIDRs.
func RenderPS(r Report) string {
	return RenderAttachments(slices.DeleteFunc(slices.Clone(r.Attachments), func(a Attachment) bool {
		return !a.Running
	}))
}

// RenderAttachments is like RenderPS, but includes stopped containers, whose MAC address is "-".
func RenderAttachments(attachments []Attachment) string {
	var b strings.Builder
	for _, a := range attachments {

		line := ShortContainer(a.Container)
		// kubectl does not show the ID of a pod's sandbox.
		if isPluginKey(a.Container) && a.Name != "" {
			line = a.Name
		}
		line += " " + cmp.Or(a.MAC, "-")
		for _, p := range a.Addresses {
			line += " " + p.String()
		}
		b.WriteString(OneLine(line) + "\n")
	}
	return b.String()
}
