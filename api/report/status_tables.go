package report

import (
	"fmt"
	"strings"

	"weft/internal/nicknames"
)

// staticOwner fills the container column for a record that belongs to no container.
const staticOwner = "weave:extern"

// RenderIPAM formats each host's share of the range. If no owner is known yet, or IPAM is off, it prints the status
// instead.
func RenderIPAM(r Report) string {
	if r.IPAM == nil {
		return ""
	}

	var b strings.Builder
	owners := r.IPAM.Owners
	if len(owners) == 0 || r.IPAM.StatusDetail.Code == IPAMOff {
		var f form
		f.writeIfSet("Status", r.IPAM.Status)
		b.WriteString(f.String())
		owners = nil
	}

	width := maxWidth(36, owners, func(o Owner) string { return nicknames.Label(o.ID, o.Nickname) })
	for _, o := range owners {
		fmt.Fprintf(&b, "%s %8d IPs (%04.1f%% of total)",
			padRight(OneLine(nicknames.Label(o.ID, o.Nickname)), width), o.IPs, o.Percent)
		// The number of active addresses is known only for this host.
		if o.Active >= 0 {
			fmt.Fprintf(&b, " (%d active)", o.Active)
		}
		if !o.Reachable {
			b.WriteString(" - unreachable!")
		}
		b.WriteByte('\n')
	}

	for _, c := range r.IPAM.Conflicts {
		b.WriteString("conflict: " + OneLine(c) + "\n")
	}
	return b.String()
}

// RenderDNS formats the DNS records: name, address, container and host. Records of failed or stopped hosts are
// marked as hidden. The result is empty if DNS is disabled.
func RenderDNS(r Report) string {
	if r.DNS == nil {
		return ""
	}

	var b strings.Builder
	entries := r.DNS.Entries
	owner := func(e DNSEntry) string {
		if e.Container == "" {
			return staticOwner
		}
		return ShortContainer(e.Container)
	}
	nameWidth := maxWidth(12, entries, func(e DNSEntry) string { return e.Name })
	ownerWidth := maxWidth(12, entries, owner)

	for _, entry := range entries {
		// Records other than A and AAAA show their type and data in the address column.
		value := entry.Address.String()
		if !entry.Address.IsValid() {
			value = entry.Type + " " + entry.Data
		}

		line := fmt.Sprintf("%s %-15s %s %s",
			padRight(entry.Name, nameWidth), value, padRight(owner(entry), ownerWidth), entry.Peer)
		if entry.Hidden {
			line += " - hidden"
		}
		if entry.Unhealthy {
			line += " - unhealthy"
		}
		if entry.Check != "" {
			line += " " + checkNote(entry)
		}
		b.WriteString(OneLine(line) + "\n")
	}
	return b.String()
}

// checkNote describes a record's health check and its last failure.
func checkNote(e DNSEntry) string {
	if e.CheckError == "" {
		return "(check " + e.Check + ")"
	}
	return "(check " + e.Check + ": " + e.CheckError + ")"
}
