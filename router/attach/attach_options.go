package attach

import (
	"net/netip"
	"slices"
	"strings"
)

// optionWarnings describes the options of a request that have no effect, and the earlier ones that it has dropped.
// before, which may be nil, and after are the attachment, and addrs are the addresses that the request is about.
func (m *Manager) optionWarnings(req attachRequest, before, after *attachment, addrs []netip.Addr) (out []string) {
	name := after.displayName()

	const noEffect = "--rewrite-hosts and --add-host have no effect, because "
	switch editsHosts := req.RewriteHosts || len(req.AddHosts) > 0; {
	case editsHosts && m.opts.KeepHosts:
		out = append(out, noEffect+"the router has the setting --no-rewrite-hosts")
	case editsHosts && after.HostsFile.Path == "":
		out = append(out, noEffect+"Docker manages no hosts file for "+name)
	}

	hasDefaultName := func(n attachedName) bool { return n.FQDN == after.Default && slices.Contains(addrs, n.Addr) }
	if req.WithoutDNS && slices.ContainsFunc(after.Names, hasDefaultName) {
		out = append(out, "--without-dns does not remove the DNS name that "+name+" already has")
	}

	if before == nil {
		return out
	}
	if before.NoMulticast && !after.NoMulticast {
		out = append(out, name+" has lost the option --no-multicast-route, because this command omits it")
	}
	for _, line := range before.AddHosts {
		if !slices.Contains(after.AddHosts, line) {
			addr, host, _ := strings.Cut(line, "\t")
			out = append(out, "--add-host replaces all entries of "+name+", and has dropped "+host+":"+addr)
		}
	}
	return out
}
