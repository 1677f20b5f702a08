package names

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"weft/api"
	"weft/dns"
	"weft/dns/directory"
	"weft/internal/prefixes"
)

// Listening returns the addresses on which the DNS server should listen.
func (n *Names) Listening() []netip.AddrPort {
	if n.dns == nil || n.opts.InterceptOnly {
		return nil
	}
	if len(n.opts.Listen) > 0 {
		return slices.Clone(n.opts.Listen)
	}

	out := []netip.AddrPort{netip.AddrPortFrom(n.opts.Gateway, 53)}
	if bridge := n.opts.Attached.Bridge(); bridge.IsValid() {
		out = append(out, netip.AddrPortFrom(bridge, 53))
	}
	return out
}

// Lookup returns the addresses of a name in this host's table. Unlike the DNS server, it returns a service's replicas
// instead of its virtual IP, and follows no CNAME record out of the mesh.
func (n *Names) Lookup(name string) ([]netip.Addr, error) {
	if n.dns == nil {
		return nil, api.Conflict("run `weft status dns` on another host, or `weft set --no-dns=false` here",
			"this router was launched without DNS")
	}

	fqdn := strings.ToLower(strings.TrimSuffix(name, ".")) + "."
	table := n.dns.Table()
	addrs := table.Lookup(nil, fqdn)
	// A name with dots, such as api.dev, may also be given without the domain.
	if len(addrs) == 0 && !strings.HasSuffix(fqdn, "."+n.opts.Domain+".") {
		addrs = table.Lookup(nil, fqdn+n.opts.Domain+".")
	}

	if len(addrs) == 0 {
		// The name may belong to a hidden host. The report lists those too, without the domain.
		short := strings.TrimSuffix(fqdn, "."+n.opts.Domain+".")
		if second := dns.SecondDomain(n.opts.Domain); second != "" {
			short = strings.TrimSuffix(short, "."+second)
		}
		for _, e := range n.Report().Entries {
			if e.Hidden && (e.Name == short || e.Name+"." == fqdn) {
				return nil, api.NotFound("`weft hosts`",
					"%s is on host %s, which has stopped or is unreachable", name, e.Peer)
			}
		}
		return nil, api.NotFound("`weft status dns` lists the names", "no container is named %s", name)
	}
	return prefixes.Addrs(addrs), nil
}

// Withheld is [dns.Server.Withheld] for a name that may omit the domain.
func (n *Names) Withheld(src netip.Addr, name string) (otherProjects []netip.Addr, isolated bool) {
	fqdn, err := directory.Qualify(name, n.opts.Domain)
	if n.dns == nil || err != nil {
		return nil, false
	}
	return n.dns.Withheld(src, fqdn)
}

// nameEvent is one line of /names/watch: first a snapshot in Added, then changes. A change of health appears
// as a removal and an addition.
type nameEvent struct {
	Type    string       `json:"type"` // "snapshot" or "change"
	Added   []nameRecord `json:"added,omitempty"`
	Removed []nameRecord `json:"removed,omitempty"`
}

// nameRecord is one DNS record as this host serves it.
type nameRecord struct {
	Name      string     `json:"name"` // fully qualified, with the trailing dot
	Type      string     `json:"type"` // A, AAAA, SRV, TXT or CNAME
	Address   netip.Addr `json:"address,omitzero"`
	Port      uint16     `json:"port,omitempty"`
	Target    string     `json:"target,omitempty"`
	Text      string     `json:"text,omitempty"`
	Container string     `json:"container,omitempty"` // short ID
	Peer      string     `json:"peer"`
	Unhealthy bool       `json:"unhealthy,omitempty"`
}

// Watch streams the records that this host serves, and then their changes. For a slow reader, changes are
// coalesced into one event rather than queued.
func (n *Names) Watch(ctx context.Context, write func(any) error) error {
	var lastSent *dns.Table
	for {
		// Take the channel before the table, so that a change in between is not missed.
		changed := n.zone.changed.Next()
		table := n.zone.table.Load()

		event := nameEvent{Type: "snapshot"}
		if lastSent == nil {
			event.Added = nameRecords(table.Records())
		} else {
			added, removed := table.Diff(lastSent)
			event = nameEvent{Type: "change", Added: nameRecords(added), Removed: nameRecords(removed)}
		}

		// The snapshot is sent even if it is empty. A new table, however, need not differ in any served record.
		if lastSent == nil || len(event.Added)+len(event.Removed) > 0 {
			if err := write(event); err != nil {
				return err
			}
		}
		lastSent = table

		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

func nameRecords(records []dns.Record) (out []nameRecord) {
	for _, rec := range records {
		// A record without a host belongs to the zone itself.
		if rec.Host == "" {
			continue
		}
		out = append(out, nameRecord{
			Name:      rec.Name,
			Type:      rec.Type(),
			Address:   rec.Addr,
			Port:      rec.Port,
			Target:    rec.Target,
			Text:      rec.Text,
			Container: rec.ContainerID,
			Peer:      rec.Host,
			Unhealthy: rec.Down,
		})
	}
	return out
}
