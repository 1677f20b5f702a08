package doctor

import (
	"fmt"
	"strings"

	"weft/internal/advice"
)

// Conntrack is the usage of the kernel's connection tracking table. It is zero if unknown.
type Conntrack struct{ Count, Max int }

// checkUsage reports a table that is at least 90% full, as a finding of the given check.
func (c Conntrack) checkUsage(check string) []Result {
	if c.Max == 0 || c.Count < c.Max/10*9 {
		return nil
	}
	return []Result{Bad(check,
		fmt.Sprintf("the conntrack table has %d of %d entries: new connections fail once it is full", c.Count, c.Max),
		fmt.Sprintf("sysctl -w net.netfilter.nf_conntrack_max=%d", 2*c.Max))}
}

// checkNode checks node mode, or that a host without it has no workloads that need it.
func checkNode(f Facts) []Result {
	if f.Report.Node == nil {
		return checkNodeModeOff(f)
	}

	out := f.noticeResults("node")
	out = append(out, f.Conntrack.checkUsage("node")...)
	if len(out) > 0 {
		return out
	}

	return []Result{Good("node", fmt.Sprintf("this host is %v on the mesh, and routes its workloads", f.Report.Node))}
}

// checkNodeModeOff reports the CNI workloads whose primary interface, eth0, is on the mesh, because they need node
// mode. Other workloads have another network for egress.
func checkNodeModeOff(f Facts) []Result {
	n := 0
	for _, a := range f.Report.Attachments {
		if a.Running && strings.HasPrefix(a.Container, "cni:") && strings.HasSuffix(a.Container, ":eth0") {
			n++
		}
	}
	if n == 0 {
		return nil
	}
	return []Result{Bad("node",
		fmt.Sprintf("node mode is off, so health checks, services and egress fail for CNI workloads (%d here)", n),
		advice.NodeMode)}
}
