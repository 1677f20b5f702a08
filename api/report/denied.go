package report

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Denied lists the connections that hosts have denied in the last 10 minutes.
type Denied struct {
	Connections []Denial `json:"Connections"` // the most recent first
	// Incomplete means that a host's kernel is full, and denies further connections without recording them.
	Incomplete bool    `json:"Incomplete"`
	Audits     []Audit `json:"Audits,omitempty"` // of the containers that have the label weft.audit
	Gaps       Gaps    `json:"Gaps,omitempty"`
}

// Denial counts the denied packets from one address to one port.
type Denial struct {
	Source   DenialEnd `json:"Source"`
	Target   DenialEnd `json:"Target"`
	Protocol string    `json:"Protocol"`       // "tcp", "udp", "sctp", "icmp", or an IP protocol number
	Port     uint16    `json:"Port,omitempty"` // 0 if the protocol has no ports
	Packets  uint64    `json:"Packets"`
	Last     time.Time `json:"Last"`     // of the last packet, to the second
	DeniedBy string    `json:"DeniedBy"` // DeniedByRules or DeniedByPolicy

	Host   string `json:"Host,omitempty"` // that has denied it, as in Host.Name
	HostID string `json:"HostID,omitempty"`
}

// Compare orders denials as `weft denied` lists them, the most recent first.
func (d Denial) Compare(o Denial) int {
	return cmp.Or(o.Last.Compare(d.Last), d.Target.Address.Compare(o.Target.Address),
		d.Source.Address.Compare(o.Source.Address),
		cmp.Compare(d.Protocol, o.Protocol), cmp.Compare(d.Port, o.Port))
}

// Values of Denial.DeniedBy.
const (
	DeniedByRules  = "access rules"
	DeniedByPolicy = "NetworkPolicy"
)

// DenialEnd is the source or target of a denied connection. Its name is that at the time of the packets.
type DenialEnd struct {
	Address netip.Addr `json:"Address"`
	Name    string     `json:"Name,omitempty"` // within the mesh domain; a container's ID if it has no name
	Network string     `json:"Network,omitempty"`
	Host    string     `json:"Host,omitempty"` // nickname or peer ID; empty outside the mesh
}

// String returns the name with the address, or else the address with its host.
func (e DenialEnd) String() string {
	switch {
	case e.Name != "":
		return fmt.Sprintf("%s (%v)", e.Name, e.Address)
	case e.Host != "":
		return fmt.Sprintf("%v on %s", e.Address, e.Host)
	}
	return e.Address.String()
}

// NameDenials fills in the name, network and host of each denial's source and target, from their addresses. It sorts
// the denials in place, the most recent first.
func (r Report) NameDenials(denials []Denial) {
	ends := r.endsByAddress()
	describe := func(denied netip.Addr) DenialEnd {
		// A workload is indexed by its IPv4 address.
		addr, _ := r.Router.ipv6Mapping().IPv4(denied)

		// An address without a container or name may still belong to a host. That result is cached, because hostOf
		// searches all allowed IPs.
		end, ok := ends[addr]
		if !ok {
			end = DenialEnd{Address: addr, Host: r.hostOf(addr)}
			ends[addr] = end
		}
		end.Address = denied
		return end
	}

	for i, d := range denials {
		denials[i].Source, denials[i].Target = describe(d.Source.Address), describe(d.Target.Address)
	}
	slices.SortFunc(denials, Denial.Compare)
}

// endsByAddress describes the user of each known address. It prefers the names that `weft services` shows, because
// access rules use those.
func (r Report) endsByAddress() map[netip.Addr]DenialEnd {
	ends := map[netip.Addr]DenialEnd{}
	// Begin with the containers, because one-off and nameless ones are in no service. Each gets its shortest DNS name,
	// or else its ID.
	for _, c := range Containers(r) {
		end := DenialEnd{Name: c.Container, Host: cmp.Or(c.Nickname, c.Host)}
		if len(c.Names) > 0 && r.DNS != nil {
			shortest := slices.MinFunc(c.Names, func(a, b string) int { return cmp.Compare(len(a), len(b)) })
			end.Name = strings.TrimSuffix(strings.TrimSuffix(shortest, "."), "."+strings.TrimSuffix(r.DNS.Domain, "."))
		}
		for _, addr := range c.Addresses {
			end.Address = addr
			ends[addr] = end
		}
	}

	// Containers has the WireGuard clients of other hosts, but not those of this one.
	for _, c := range r.Clients {
		for _, p := range c.Addresses {
			ends[p.Addr()] = DenialEnd{Name: c.Name, Host: cmp.Or(r.Router.Nickname, r.Router.ID)}
		}
	}

	// A service's name replaces that of its containers.
	for _, s := range Services(r, ServiceFilter{MainOnly: true}) {
		for _, replica := range s.Replicas {
			a := replica.Address
			if replica.Container != "" {
				ends[a] = DenialEnd{a, s.Name, s.Network, cmp.Or(replica.Nickname, replica.Host)}
			} else if _, known := ends[a]; !known { // a static record may name any address
				ends[a] = DenialEnd{Address: a, Name: s.Name, Host: r.hostOf(a)}
			}
		}
	}
	return ends
}

// hostOf returns the host whose allowed IPs have the longest prefix that contains an address, or "".
func (r Report) hostOf(a netip.Addr) (host string) {
	longest := -1
	for _, p := range r.Router.Peers {
		for _, text := range p.AllowedIPs {
			if allowed, err := netip.ParsePrefix(text); err == nil && allowed.Contains(a) && allowed.Bits() > longest {
				host, longest = cmp.Or(p.Nickname, p.ID), allowed.Bits()
			}
		}
	}
	return host
}

// RenderDenied formats the table that `weft denied` prints.
func RenderDenied(denied Denied, now time.Time) string {
	rows := [][]string{{"SOURCE", "TARGET", "PORT", "PACKETS", "LAST", "NETWORK", "DENIED BY", "HOST"}}
	for _, c := range denied.Connections {
		port := c.Protocol
		if c.Port != 0 {
			port = fmt.Sprintf("%d/%s", c.Port, c.Protocol)
		}
		rows = append(rows, []string{
			c.Source.String(),
			c.Target.String(),
			port,
			fmt.Sprint(c.Packets),
			roughDuration(now.Sub(c.Last)) + " ago",
			cmp.Or(c.Target.Network, c.Source.Network),
			c.DeniedBy,
			c.Host,
		})
	}

	text := renderRows(rows)
	switch {
	case len(denied.Connections) == 0:
		text += "No denied connection is recorded for the last 10 minutes.\n"
	case denied.Incomplete:
		text += "A host's list is full: further connections are denied, but not recorded.\n"
	}
	text += denied.Gaps.Footer()

	for _, a := range denied.Audits {
		text += "\n" + renderAudit(a, now)
	}
	return text
}
