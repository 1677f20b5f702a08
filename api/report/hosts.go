package report

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"weft/internal/nicknames"
)

// Host is a row of `weft hosts`: a member of the mesh, as this host sees it.
type Host struct {
	Name    string     `json:"Name"` // its nickname, or ID(nickname) if that is ambiguous
	ID      string     `json:"ID"`
	State   string     `json:"State"`            // one of the Host constants
	Address netip.Addr `json:"Address,omitzero"` // of a direct path, or else its first endpoint
	Path    string     `json:"Path,omitempty"`   // "self", "direct", "relay" or "tcp"; empty without a tunnel
	Via     string     `json:"Via,omitempty"`    // the relay
	// RTT is 0 if it has not been measured.
	RTT     time.Duration `json:"RTT,omitempty"`
	Version string        `json:"Version"`
	// Containers counts its rows in [Inventory.Workloads], except the stopped ones. It is nil if they are unknown.
	Containers *int `json:"Containers,omitempty"`
	// LastContact is set only for a host without a working tunnel: see Peer.LastContact.
	LastContact time.Time `json:"LastContact,omitzero"`
}

// The values of Host.State.
const (
	HostUp          = "up"
	HostRouterDown  = "router-down" // its tunnel works, but its router does not respond
	HostStopped     = "stopped"     // it has announced its stop
	HostUnreachable = "unreachable" // it has failed, or this host has no path to it
)

// Argument names the host in a command: by its nickname, unless that is ambiguous.
func (p Peer) Argument() string {
	if p.Ambiguous {
		return p.ID
	}
	return cmp.Or(p.Nickname, p.ID)
}

// Members returns Peers without the removed and evicted hosts.
func (r Router) Members() []Peer {
	return slices.DeleteFunc(slices.Clone(r.Peers), func(p Peer) bool {
		return p.State == PeerEvicted || p.TakenBy != ""
	})
}

// displayName names the host in a table.
func (p Peer) displayName() string {
	if p.Ambiguous {
		return nicknames.Label(p.ID, p.Nickname)
	}
	return p.Argument()
}

// Hosts is [Inventory.Hosts] for a report alone.
func Hosts(r Report) []Host { return Inventory{Report: r}.Hosts() }

// Hosts returns the members of the mesh, sorted by nickname. It omits removed and evicted hosts.
func (inv Inventory) Hosts() []Host {
	r := inv.Report
	containers := map[string]int{}
	for _, w := range inv.Workloads() {
		if w.Health != WorkloadStopped {
			containers[w.HostID]++
		}
	}

	hosts := hostPaths(r)
	for i, h := range hosts {
		// The containers of a host that has not answered are known only from their DNS records.
		if r.DNS != nil || h.ID == r.Router.ID || inv.hasAllOf(h.ID) {
			hosts[i].Containers = new(containers[h.ID])
		}
	}
	return hosts
}

// hostPaths returns the rows of Hosts without their container counts: each member's state, and the path to it.
func hostPaths(r Report) []Host {
	connections := map[string]Connection{}
	for _, c := range r.Router.Connections {
		connections[c.Peer] = c
	}

	hosts := []Host{}
	for _, member := range sortedMembers(r) {
		host := Host{Name: member.displayName(), ID: member.ID, State: HostUp, Version: member.Version}
		conn := connections[member.ID]
		// The address shown is the host's first advertised endpoint, unless a direct tunnel uses another.
		endpoints := member.Endpoints
		switch {
		case member.Self:
			host.Path = "self"
		case member.State == PeerLeft:
			host.State, host.LastContact = HostStopped, member.LastContact
		case conn.State != StateEstablished:
			host.State, host.LastContact = HostUnreachable, member.LastContact
		default:
			host.Path, host.Via, host.RTT = conn.Path, conn.Via, conn.RTT
			if conn.Path == "direct" {
				endpoints = []string{conn.Endpoint}
			}
			if member.RouterDown {
				host.State = HostRouterDown
			}
		}

		if len(endpoints) > 0 {
			// An invalid endpoint leaves the address unknown.
			endpoint, _ := netip.ParseAddrPort(endpoints[0])
			host.Address = endpoint.Addr()
		}
		hosts = append(hosts, host)
	}
	return hosts
}

// sortedMembers returns the result of membersByID, sorted by nickname.
func sortedMembers(r Report) []Peer {
	return slices.SortedFunc(maps.Values(membersByID(r)), func(a, b Peer) int {
		return cmp.Or(cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.ID, b.ID))
	})
}

// RenderHosts formats the table that `weft hosts` prints.
func RenderHosts(hosts []Host, now time.Time) string {
	rows := [][]string{{"NAME", "STATE", "ADDRESS", "PATH", "LATENCY", "VERSION", "CONTAINERS", "LAST CONTACT"}}
	for _, host := range hosts {
		path, latency, containers, contact := host.Path, "", "", "unknown"
		if host.Via != "" {
			path += ":" + host.Via
		}
		if host.RTT > 0 {
			latency = fmt.Sprintf("%.1fms", float64(host.RTT)/float64(time.Millisecond))
		}
		if host.Containers != nil {
			containers = strconv.Itoa(*host.Containers)
		}

		// Path is set for this host, and for those with a working tunnel.
		if host.Path != "" {
			contact = "now"
		} else if !host.LastContact.IsZero() {
			contact = roughDuration(now.Sub(host.LastContact)) + " ago"
		}

		rows = append(rows, []string{
			host.Name, host.State, stringIfValid(host.Address), path, latency, host.Version, containers, contact,
		})
	}
	return renderRows(rows)
}

// writeUnreachable writes a line for each member to which this host has no working tunnel.
func (f *form) writeUnreachable(r Report) {
	for _, h := range hostPaths(r) {
		if h.Path != "" {
			continue
		}

		text := h.Name
		if h.State == HostStopped {
			text += " (stopped)"
		}
		if !h.LastContact.IsZero() {
			text += ", last contact " + h.LastContact.UTC().Format("2006-01-02 15:04:05 MST")
		}
		f.writeLine("Unreachable", "%s", text)
	}
}
