package report

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"weft/router/internal/directory"
)

// Container is a row of `weft ps --all`. Containers on other hosts are known only from their DNS records.
type Container struct {
	Host      string // peer ID
	Nickname  string // of the host
	Container string // ID, netns:/path or pid:N; of other hosts', the first 12 digits of an ID
	State     string // "running", "stopped" or "unhealthy"; "unreachable" if its host is
	Addresses []netip.Addr
	Names     []string
	Networks  []string `json:",omitempty"` // of Addresses: their names, or their subnets if they have none

	IPv6Addresses []netip.Addr `json:",omitempty"` // the counterparts of the dual-stack Addresses
}

// SetNetworks sets Networks in attachments, from their addresses, r.Networks and r.Misplaced.
func (r Report) SetNetworks(attachments []Attachment) {
	networks := r.networks()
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

// addNetwork notes the network of one of the container's addresses.
func (c *Container) addNetwork(networks directory.Networks, subnet netip.Prefix) {
	name := cmp.Or(networks.Name(subnet), ifValid(subnet.Masked()))
	if i, known := slices.BinarySearch(c.Networks, name); !known && name != "" {
		c.Networks = slices.Insert(c.Networks, i, name)
	}
}

// Containers returns the local attachments and the containers that other hosts have DNS records for, sorted by host
// and container.
func Containers(r Report) []Container {
	out, networks := []Container{}, r.networks()
	named := namedContainers(r, networks)
	for _, a := range r.Attachments {
		c := Container{
			Host:      r.Router.ID,
			Nickname:  r.Router.Nickname,
			Container: ShortContainer(a.Container),
			State:     "stopped",
			Names:     slices.Clone(a.Names),
		}
		if a.Running {
			c.State = "running"
			if announced := named[containerKey{c.Host, c.Container}]; announced != nil {
				c.State = announced.State // as the other hosts see it
			}
		}
		for _, p := range a.Addresses {
			c.Addresses = append(c.Addresses, p.Addr())
			if !slices.Contains(r.Misplaced, p) {
				c.addNetwork(networks, p)
			}
		}
		for _, p := range a.IPv6Addresses {
			c.IPv6Addresses = append(c.IPv6Addresses, p.Addr())
		}
		out = append(out, c)
	}
	for _, c := range named {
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
	nicknames := map[string]string{}
	for _, p := range r.Router.Peers {
		nicknames[p.ID] = p.Nickname
	}
	all := map[containerKey]*Container{}
	for _, e := range entriesOf(r) {
		if e.ID == "" {
			continue
		}
		k := containerKey{e.Host, ShortContainer(e.ID)}
		c := all[k]
		if c == nil {
			c = &Container{Host: e.Host, Nickname: nicknames[e.Host], Container: k.container, State: "running"}
			all[k] = c
		}
		if e.State == directory.Unhealthy || e.State == directory.Unreachable {
			c.State = string(e.State)
		}
		if !slices.Contains(c.Addresses, e.Addr) {
			c.Addresses = append(c.Addresses, e.Addr)
			c.addNetwork(networks, e.Subnet)
		}
		if name := qualified(e.Name, r.DNS.Domain); !slices.Contains(c.Names, name) {
			c.Names = append(c.Names, name)
		}
	}
	if r.DNS == nil {
		return all
	}
	for _, e := range r.DNS.Entries {
		c := all[containerKey{e.Peer, ShortContainer(e.Container)}]
		if c != nil && e.IPv6Address.IsValid() && !slices.Contains(c.IPv6Addresses, e.IPv6Address) {
			c.IPv6Addresses = append(c.IPv6Addresses, e.IPv6Address)
		}
	}
	return all
}

// qualified returns the fully qualified form of a name, since the report omits the mesh domain.
func qualified(name, domain string) string {
	if strings.HasSuffix(name, ".") {
		return name
	}
	return name + "." + strings.TrimSuffix(domain, ".") + "."
}

// RenderContainers formats one line per container: host, ID, state, addresses, names, and networks=NAME,….
func RenderContainers(cs []Container) string {
	var b strings.Builder
	addresses := func(c Container) string {
		var as []string
		for _, a := range c.Addresses {
			as = append(as, a.String())
		}
		return strings.Join(as, ",")
	}
	hosts := widest(8, cs, func(c Container) string { return cmp.Or(c.Nickname, c.Host) })
	containers := widest(12, cs, func(c Container) string { return c.Container })
	states := widest(7, cs, func(c Container) string { return c.State })
	as := widest(12, cs, addresses)
	for _, c := range cs {
		names := strings.ReplaceAll(strings.Join(c.Names, " ")+" ", ". ", " ")
		if len(c.Networks) > 0 {
			names = strings.TrimLeft(names, " ") + "networks=" + strings.Join(c.Networks, ",")
		}
		line := strings.Join([]string{column(cmp.Or(c.Nickname, c.Host), hosts), column(c.Container, containers),
			column(c.State, states), column(addresses(c), as), names}, " ")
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
func RenderAttachments(as []Attachment) string {
	var b strings.Builder
	for _, a := range as {
		mac := a.MAC
		if mac == "" {
			mac = "-"
		}
		line := ShortContainer(a.Container)
		if isWorkload(a.Container) && a.Name != "" { // kubectl does not show the ID of a pod's sandbox
			line = a.Name
		}
		line += " " + mac
		for _, p := range a.Addresses {
			line += " " + p.String()
		}
		b.WriteString(OneLine(line) + "\n")
	}
	return b.String()
}
