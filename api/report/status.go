package report

import (
	"fmt"
	"strconv"
	"strings"

	"weft/internal/advice"
	"weft/internal/nicknames"
)

var connectionStates = []string{StateEstablished, StateConnecting, StateRetrying, StateFailed}

// RenderStatus formats the overview that `weft status` prints: a section for the router, and one for each other service
// that is enabled. Scripts written for Weave Net parse it.
func RenderStatus(r Report) string {
	var f form
	f.writeLine("Version", "%s", r.Version)
	f.writeLine("Service", "router")
	f.writeLine("Name", "%s", nicknames.Label(r.Router.ID, r.Router.Nickname))
	f.writeLine("Encryption", "%s", describeEncryption(r.Router.Datapath))
	if p := r.Router.TunnelProcess; p.Message != "" {
		f.writeLine("Tunnel", "%s; try: %s", p.Message, p.Hint)
	}
	f.writeIfSet("FastPath", r.Router.FastPath.String())
	f.writeIfSet("Limited", r.Router.Limited)
	f.writeLine("PeerDiscovery", "%s", formatEnabled(r.Router.Discovery))
	f.writeIfSet("PortMapping", r.Router.Mapped)
	f.writeIfSet("Node", r.Node.String())
	if n := r.Router.SecretsReplaced; n > 0 {
		f.writeLine("Secret", "replaced %s%s", formatTimes(n), describeOldSecret(r.Router.WithOldSecret))
	}

	// The other hosts, and what is down or needs attention.
	f.writeLine("Targets", "%d", len(r.Router.Targets))
	f.writeLine("Connections", "%s",
		countByState(r.Router.Connections, func(c Connection) string { return c.State }, connectionStates))
	f.writeLine("Peers", "%s", describePeers(r.Router.Members()))
	f.writeUnreachable(r)
	f.writeIfSet("NoReplica", abridgedList(LostServices(r)))
	f.writeIfSet("OpenAudited", abridgedList(auditedNames(r.Attachments)))
	if len(r.Clients) > 0 {
		f.writeLine("Clients", "%s", CountClients(r.Clients))
	}

	for _, w := range firstItems(&f, "waiting operations", r.Router.Waiting) {
		f.writeLine("Waiting", "%s", w)
	}
	for _, n := range r.Router.Notices {
		f.writeLine("Notice", "%s", n)
	}

	// Each further section follows an empty line, and begins with a "Service" line.
	if ipam := r.IPAM; ipam != nil {
		f.WriteByte('\n')
		f.writeLine("Service", "ipam")
		f.writeLine("Status", "%s", ipam.Status)
		f.writeIfSet("Range", ipam.Range)
		f.writeIfSet("DefaultSubnet", ipam.DefaultSubnet)
		f.writeIfSet("IPv6Range", stringIfValid(r.Router.IPv6Range))
		for _, c := range firstItems(&f, "conflicts", ipam.Conflicts) {
			f.writeLine("Conflict", "%s", c)
		}
		for _, t := range firstItems(&f, "takeovers", ipam.Takeovers) {
			f.writeLine("Takeover", "%s", t)
		}
	}

	// If a line above advises `weft reset`, say what that deletes.
	for _, note := range advice.ResetNotes(f.String()) {
		f.writeLine("Note", "%s", note)
	}

	if dns := r.DNS; dns != nil {
		f.WriteByte('\n')
		f.writeLine("Service", "dns")
		f.writeLine("Domain", "%s", dns.Domain)
		f.writeLine("Upstream", "%s", orNone(dns.Upstream))
		f.writeLine("TTL", "%d", dns.TTL)
		f.writeLine("Entries", "%d", len(dns.Entries))
		if dns.LeavesPort53 != "" {
			f.writeLine("Port53", "left to other DNS servers, because %s", dns.LeavesPort53)
		}

		// Only failing checks of static records are listed here.
		for _, e := range dns.Entries {
			if e.Check != "" && e.Unhealthy {
				f.writeLine("Unhealthy", "%s %s %s", e.Name, e.Address, checkNote(e))
			}
		}
	}

	if c := r.Catalog; c != nil {
		f.WriteByte('\n')
		f.writeLine("Service", "catalog")
		f.writeLine("Address", "%s", c.Address)
		f.writeLine("Tagged", "%d", c.Tagged)
		f.writeLine("Watchers", "%d", c.Watchers)
	}

	if e := r.Exposed; e != nil {
		f.writeExposed(e)
	}
	f.writeRoutes(r.Routes)
	return f.String()
}

// writeExposed writes the section about `weft expose`: the host's own addresses, and its forwarded ports.
func (f *form) writeExposed(exposed *Exposed) {
	f.WriteByte('\n')
	f.writeLine("Service", "expose")

	for i, a := range exposed.Addresses {
		network := ""
		// Networks runs parallel to Addresses, but may be missing.
		if i < len(exposed.Networks) {
			network = exposed.Networks[i]
		}
		f.writeLine("Address", "%s%s", a, onNetwork(network))
	}
	if exposed.Masquerade {
		f.writeLine("Masquerade", "enabled")
	}
	f.writeIfSet("Resolves", strings.Join(exposed.Domains, ", "))

	for _, p := range firstItems(f, "published ports", exposed.Published) {
		if p.ProxyProtocol != "" {
			p.To += " (PROXY protocol " + p.ProxyProtocol + ")"
		}
		if p.PrivateSource {
			p.To += " (--private-source)"
		}
		f.writeLine("Published", "%s -> %s%s", p.At, p.To, onNetwork(p.Network))
		f.writeIfSet("NoBackend", p.NoBackend)
		if len(p.PrivateBackends) > 0 {
			f.writeLine("Caution", "public clients may look private to %s, because weft marks them only for named "+
				"containers and exposed hosts; try: publish one of those, or add --proxy-protocol v2, "+
				"or --private-source if the server trusts no client for its private address",
				strings.Join(p.PrivateBackends, ", "))
		}
	}
	for _, i := range firstItems(f, "imports", exposed.Imported) {
		details := onNetwork(i.Network)
		if i.LoopbackSource {
			details += " (--loopback-source)"
		}
		f.writeLine("Imported", "%s -> %s%s", i.At, i.To, details)
	}
	for _, r := range exposed.Retired {
		f.writeLine("Retired", "forwarder of version %s (pid %d), open connections: %d",
			r.Version, r.PID, r.Connections)
	}
}

func onNetwork(name string) string {
	if name == "" {
		return ""
	}
	return " (network " + name + ")"
}

func formatTimes(n uint32) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

// describeOldSecret names the members that do not have the newest secret.
func describeOldSecret(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return "; " + strings.Join(names, ", ") + " will receive the new one on reconnecting, however long that takes"
}

func describeEncryption(datapath string) string {
	if datapath == "" {
		return "WireGuard (no device yet)"
	}
	return "WireGuard (" + datapath + ")"
}

func formatEnabled(b bool) string {
	if b {
		return "enabled"
	}
	return "disabled"
}

func orNone(s []string) string {
	if len(s) == 0 {
		return "none"
	}
	return strings.Join(s, ", ")
}

// describePeers counts the members, and the tunnels from here that are up.
func describePeers(ps []Peer) string {
	up := 0
	for _, p := range ps {
		if p.Established {
			up++
		}
	}
	if up == 0 {
		return strconv.Itoa(len(ps))
	}
	return fmt.Sprintf("%d (with %d established connections)", len(ps), up)
}
