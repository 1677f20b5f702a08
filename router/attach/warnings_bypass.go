package attach

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"weft/api/report"
	"weft/api/workload"
	"weft/docker"
	"weft/host/underlay"
	"weft/internal/advice"
	"weft/router/accessrule"
)

// recordSetup keeps the setup of an inspected Docker container, for its notices. If Docker does not respond, the
// earlier one stays.
func (m *Manager) recordSetup(ctx context.Context, ctr docker.Container) {
	// The inspection has failed, or the workload is not Docker's.
	if ctr.ID == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()

	var endpoints []docker.Endpoint
	for _, n := range ctr.Networks {
		endpoints = append(endpoints, docker.Endpoint{Network: n.Name, NetworkID: n.ID})
	}
	if s, err := m.readSetup(ctx, ctr.Labels, endpoints, ctr.Requested); err == nil {
		m.setups.Store(ctr.ID, s)
	}
}

// setupOf returns the setup of any attachment. Of a Podman container, only the labels and ports are known. The mapped
// ports of a CNI workload lead to its mesh address, where its rules apply.
func (m *Manager) setupOf(a *attachment) setup {
	if recorded, ok := m.setups.Load(a.Key); ok {
		return recorded.(setup)
	}

	s := setup{labels: a.Workload.Labels}
	for text := range strings.FieldsSeq(s.labels[workload.PublishedPorts]) {
		if proto, port, err := accessrule.ParsePort(text); err == nil {
			s.public = append(s.public, docker.Binding{Proto: proto, Port: port})
		}
	}
	return s
}

// bypassesOf runs the check with the rules that apply to a container.
func (m *Manager) bypassesOf(a *attachment, s setup) []bypass {
	// Most containers have none of these, and each status report asks about all.
	if s.public == nil && s.ruledNetwork == "" && s.exitNetwork == "" {
		return nil
	}

	// An earlier release may have left it open despite a misspelled label, which would close its replacement.
	access := m.sidecars.accessOf(a)
	if !access.Restricted() {
		access = Access{}.withLabels(a.Key, s.labels)
	}

	if s.relayed != nil {
		isDualStack := s.ipv6Network != "" || len(m.ipv6Addrs(a, a.Addrs)) > 0
		if !isDualStack || !m.hostHasIPv6() {
			s.relayed = nil
		}
	}
	return s.bypasses(access, m.opts.Domain)
}

// hostHasIPv6 reports whether other machines can reach this host over IPv6.
func (m *Manager) hostHasIPv6() bool {
	addrs, err := underlay.Endpoints()
	return err == nil && slices.ContainsFunc(addrs, netip.Addr.Is6)
}

// bypassNotices reports the bypasses of an existing container. A stopped one has a notice only if its replacement would
// be refused.
func (m *Manager) bypassNotices(a *attachment) (out []report.Notice) {
	for _, b := range m.bypassesOf(a, m.setupOf(a)) {
		b.Message = "container " + a.displayName() + ": " + b.Message
		b.Hint += advice.ContainerLoss
		if b.refuses {
			b.Message += "; weft would refuse its replacement"
		}
		if !a.running {
			b.Code = report.NoticeReplacementRefused
		}
		if a.running || b.refuses {
			out = append(out, b.Notice)
		}
	}
	return out
}

// BypassingPorts returns the published ports of a container that would bypass these access rules, such as 80/tcp.
func (m *Manager) BypassingPorts(key, rules string) []string {
	a := m.store.get(key)
	if a == nil {
		return nil
	}
	return m.setupOf(a).bypassingPorts(rules, m.opts.Domain)
}

// bypassWarnings describes the bypasses of a container that has just been attached, or has got rules. That is
// never refused, because the container would stay more open.
func (m *Manager) bypassWarnings(key string) (warnings []string) {
	if a := m.store.get(key); a != nil {
		for _, n := range m.bypassNotices(a) {
			warnings = append(warnings, n.Message+": "+n.Hint)
		}
	}
	return warnings
}
