package attach

import (
	"context"
	"strings"
	"time"

	"weft/api/report"
	"weft/docker"
	"weft/router/accessrule"
)

// summariesTimeout leaves time to answer another host without Docker's help.
const summariesTimeout = 500 * time.Millisecond

// Occupants lists everything that has addresses on this host, and the containers that are on a weft network without
// one, such as those that have never started. If Docker does not respond, the list has what the store knows.
//
// Container is the whole key. Access is set only for those that do not run, and Networks only for those without
// addresses.
func (m *Manager) Occupants(ctx context.Context) (out []report.Occupant) {
	listed := map[string]docker.ListedContainer{}
	// Asking a Docker that has been stopped would start it, through its socket unit.
	if m.driver.DockerIsUp() {
		ctx, cancel := context.WithTimeout(ctx, summariesTimeout)
		defer cancel()
		all, _ := m.opts.Docker.Summaries(ctx, docker.SummaryFilter{All: true})
		for _, c := range all {
			listed[c.ID] = c
		}
	}

	m.store.with(func(tx *storeTx) {
		for _, a := range tx.attached {
			out = append(out, m.occupantOf(tx, a, listed[a.Key]))
			delete(listed, a.Key)
		}
	})

	for _, c := range listed {
		var networks []string
		for _, e := range c.Endpoints {
			if m.OnMesh(e) {
				networks = append(networks, e.Network)
			}
		}
		if networks == nil {
			continue
		}

		m.store.with(func(tx *storeTx) {
			// These are the rules that it would get at its start.
			a := &attachment{Key: c.ID, Access: Access{}.withLabels(c.ID, c.Labels).withName(c.ID, c.Name, c.Labels)}
			a.Access = tx.keptRules.newestRules(a)
			if slot := tx.keptRules.byID[a.Access.Compose.Slot]; slot.passesTo(a) {
				a.Access = a.Access.inheritFrom(slot.Access)
			}

			o := m.occupantOf(tx, a, c)
			o.Networks = networks
			out = append(out, o)
		})
	}
	return out
}

// occupantOf describes an attachment. listed is Docker's view of its container, and may be zero.
func (m *Manager) occupantOf(tx *storeTx, a *attachment, listed docker.ListedContainer) report.Occupant {
	o := report.Occupant{Attachment: m.reportOf(tx, a), Unready: a.isUnready()}
	switch {
	case a.Key == clientDNSKey:
		o.Container, o.Name = report.ClientDNSKey, "DNS server for its clients"
	case a.isWireGuardClient():
		o.Container = strings.TrimPrefix(a.Key, reservationPrefix)
	}
	// A container that exits before it has been inspected has no name in the store.
	if listed.Name != "" {
		o.Name = listed.Name
	}

	switch {
	case listed.Paused:
		o.State, o.Unready = report.WorkloadPaused, true
	case listed.Restarting:
		o.State, o.Running = report.WorkloadRestarting, false
	case listed.Running && len(a.Addrs) == 0:
		o.State, o.Running, o.Unready = report.WorkloadDisconnected, true, true
	}

	if !o.Running {
		o.Access = m.sidecars.accessOf(a).describe(m.opts.Domain)
	}
	return o
}

// describe returns the rules as they are written, for a container for which the firewall has none.
func (a Access) describe(domain string) *report.Access {
	access := &report.Access{Restricted: a.Restricted(), Audited: a.Audit}
	rules, err := accessrule.Parse(a.Rules, domain)
	if err != nil {
		access.Problem = "its rules are malformed: " + err.Error()
	}
	for _, r := range rules {
		access.Rules = append(access.Rules, r.Text)
	}
	return access
}
