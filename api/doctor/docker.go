package doctor

import (
	"cmp"
	"fmt"
	"net/netip"

	"weft/api/report"
	"weft/internal/advice"
	"weft/internal/shell"
)

// Networks is the result of comparing Docker's networks and endpoints with weft's attachments.
type Networks struct {
	Compared bool   // false: there is no Docker, the driver is disabled, or a notice reports a mismatch
	Error    string // why Docker could not be queried

	// Missing is the name of the default network if Docker lacks it. If another driver's network has
	// that name, TakenBy is that driver.
	Missing, TakenBy string

	Endpoints  int // how many endpoints of running containers were compared
	Mismatches []Mismatch
	Egress     Egress

	// Restarting names the containers of the mesh that have exited, and that Docker is about to start again.
	Restarting []string
	Paused     []string // likewise, those that are paused
	Absent     []string // those that Docker lacks, because it has started on another data directory

	// Shared describes networks that the user has given the same explicit subnet. That is not a fault.
	Shared []string
}

// Mismatch is an endpoint on which Docker and weft disagree.
type Mismatch struct {
	Kind      MismatchKind
	Container string
	Network   string     // its name, or its ID if Docker does not know it
	Addr      netip.Addr // the endpoint's address; of a stopped container, only a static one
	Aliases   []string   // of a stopped container

	// Options are the driver options of a stopped container.
	Options map[string]string

	// AddrLost is set if the recreated network cannot contain Addr.
	AddrLost bool
}

// MismatchKind classifies a disagreement between Docker and weft.
type MismatchKind int

// The kinds of mismatch.
const (
	// NoInterface is a running container that Docker lists on a weft network, without a mesh interface.
	NoInterface MismatchKind = iota
	// NoAddress is the same, but the interface exists and lacks the address.
	NoAddress
	// NoEndpoint is a container that is attached for a network on which Docker does not list it.
	NoEndpoint
	// NetworkReplaced is a stopped container that refers to a removed network whose name exists again.
	NetworkReplaced
	// NetworkRemoved is the same, but no network has the name.
	NetworkRemoved
)

// Egress describes docker_gwbridge, through which containers on weft networks reach everything outside
// the mesh. It is zero if no such container uses it, unless it overlaps another network.
type Egress struct {
	Subnet        netip.Prefix
	NoNAT         bool // no source NAT rule applies to the subnet
	MTU           int
	ConfiguredMTU int // of Docker's default bridge (dockerd --mtu); 0: unknown

	Overlap    netip.Prefix // a network of another interface that overlaps Subnet; invalid: none
	OverlapDev string       // that interface
	Free       netip.Prefix // a subnet to which the bridge can move; invalid if there is no overlap, or no such subnet

	NoProxy bool       // Docker runs with userland-proxy=false
	Binding netip.Addr // the default address of published ports; invalid: not set

	IPv6         netip.Prefix // its IPv6 subnet; invalid: none
	ProposedIPv6 netip.Prefix // a free IPv6 subnet; invalid unless a dual-stack container uses the bridge
}

// RemovedAddress is an address that a container added to its mesh interface, and that weft removed.
type RemovedAddress struct {
	Container string
	Addr      netip.Prefix
}

// maxListed limits the findings of one kind, so that they fit into a reply to another host.
const maxListed = 20

// limitFindings truncates a list of findings, and adds one that says so.
func limitFindings(rs []Result) []Result {
	if len(rs) <= maxListed {
		return rs
	}

	omitted := rs[maxListed:]
	text := fmt.Sprintf("%d more findings like these are not shown", len(omitted))
	if Problems(omitted) == 0 {
		return append(rs[:maxListed], Good(rs[0].Check, text))
	}
	return append(rs[:maxListed], Bad(rs[0].Check, text, "repair these, then run `weft doctor` again"))
}

// checkNetworks reports a missing default network, and the endpoints on which Docker and weft disagree.
func checkNetworks(f Facts) []Result {
	nets := f.Networks
	if nets.Error != "" {
		return []Result{Bad("networks", "cannot compare Docker's networks with weft's: "+nets.Error,
			"retry when `docker ps` and `docker network ls` answer")}
	}

	var out []Result
	// TakenBy is the driver of another network that has the default network's name.
	switch {
	case nets.TakenBy != "":
		out = append(out, Bad("networks",
			fmt.Sprintf("Docker's network %s uses the %s driver, so its containers are not on the mesh",
				nets.Missing, nets.TakenBy),
			"docker network rm "+shell.Quote(nets.Missing)))
	case nets.Missing != "":
		out = append(out, Bad("networks", "Docker has no network named "+nets.Missing+", and weft has not recreated it",
			"`weft logs --tail 50` shows why; to retry: "+Restart))
	}
	for _, m := range nets.Mismatches {
		out = append(out, m.result())
	}

	if len(out) == 0 && nets.Compared {
		out = append(out, Good("networks", fmt.Sprintf("Docker and weft agree on all endpoints (%d)", nets.Endpoints)))
	}

	// Networks that share a subnet by the user's choice are mentioned, but pass.
	for _, text := range nets.Shared {
		out = append(out, Good("networks", text))
	}
	return limitFindings(out)
}

// result describes the disagreement, with the command that repairs it.
func (m Mismatch) result() Result {
	restart := "docker restart " + m.Container
	var text, try string
	switch m.Kind {
	case NoInterface:
		text = fmt.Sprintf("Docker lists %s on network %s with %v, but it has no mesh interface",
			m.Container, m.Network, m.Addr)
		try = restart
	case NoAddress:
		text = fmt.Sprintf("Docker lists %s on network %s with %v, but its interface lacks that address",
			m.Container, m.Network, m.Addr)
		try = restart
	case NoEndpoint:
		text = fmt.Sprintf("%s still has %v from network %s, but Docker does not list it there",
			m.Container, m.Addr, m.Network)
		try = fmt.Sprintf("weft detach ip:%v/32 %s", m.Addr, shell.Quote(m.Container))
	// A container refers to its network by ID, so a new network of the same name does not help it.
	case NetworkReplaced:
		text = fmt.Sprintf(
			"stopped container %s cannot start: it refers to a network %s that was removed and recreated",
			m.Container, m.Network)
		try = m.reconnectHint()
	case NetworkRemoved:
		text = fmt.Sprintf("stopped container %s cannot start: its network %s was removed", m.Container, m.Network)
		try = "create the network as you did before, then " + m.reconnectHint()
	}
	return Bad("networks", text, try)
}

// reconnectHint is the hint that moves a stopped container to the network that now has the name.
func (m Mismatch) reconnectHint() string {
	r := Reconnect{Network: m.Network, Container: m.Container, Aliases: m.Aliases, Options: m.Options}
	if m.AddrLost {
		return advice.ReconnectWithout(m.Addr.String()) + r.Command()
	}
	if m.Addr.IsValid() {
		r.IP = m.Addr.String()
	}
	return advice.Reconnect + r.Command()
}

func checkRemovedAddresses(f Facts) (out []Result) {
	for _, r := range f.Removed {
		out = append(out, Bad("interface",
			fmt.Sprintf("weft removed %v from the mesh interface of %s, "+
				"because the mesh routes only addresses that weft assigns, and they cannot float between containers",
				r.Addr, r.Container),
			fmt.Sprintf("weft attach ip:%v %s; that pins it to this container: for failover, or if it is not needed, "+
				"see docs/troubleshooting.md#floating-addresses",
				r.Addr, shell.Quote(r.Container))))
	}
	return limitFindings(out)
}

// checkEgress checks docker_gwbridge, through which containers on weft networks reach everything outside the mesh.
func checkEgress(f Facts) (out []Result) {
	// Without a subnet, no such container uses the bridge.
	bridge := f.Networks.Egress
	if !bridge.Subnet.IsValid() {
		return nil
	}
	// An overlap is reported alone, because the other hints would recreate the bridge with the same subnet.
	if bridge.Overlap.IsValid() {
		return []Result{bridge.overlapResult()}
	}

	if bridge.NoNAT {
		out = append(out, Bad("egress",
			fmt.Sprintf("no NAT rule covers docker_gwbridge (%v), so containers on weft networks cannot reach "+
				"other machines outside the mesh", bridge.Subnet),
			fmt.Sprintf("if Docker's rules were flushed, "+advice.RestartDocker+"; otherwise add to your firewall: "+
				"iptables -t nat -A POSTROUTING -s %v ! -o docker_gwbridge -j MASQUERADE", bridge.Subnet)))
	}
	if bridge.ConfiguredMTU > 0 && bridge.MTU > bridge.ConfiguredMTU {
		out = append(out, Bad("egress",
			fmt.Sprintf("docker_gwbridge has MTU %d, but Docker is configured for %d: large transfers between "+
				"containers on weft networks and the outside may hang", bridge.MTU, bridge.ConfiguredMTU),
			bridge.recreateHint(bridge.IPv6, bridge.ConfiguredMTU)))
	}

	if len(out) == 0 {
		out = append(out, bridge.summaryResult(f))
	}
	// Running without the userland proxy is no fault unless an application depends on it, which doctor cannot know.
	if bridge.NoProxy {
		out = append(out, Warning("egress",
			"containers on weft networks cannot reach each other's published ports, or their own, at "+
				"this host's address: with userland-proxy=false that traffic stays on docker_gwbridge, where "+
				"enable_icc=false drops it to keep networks apart",
			`if they need to, use the mesh name and the container's port, or set "userland-proxy": true in `+
				"/etc/docker/daemon.json and "+advice.RestartDocker))
	}
	return out
}

// overlapResult reports that the bridge overlaps another network, and proposes a free subnet for it.
func (e Egress) overlapResult() Result {
	text := fmt.Sprintf("docker_gwbridge (%v) overlaps the network %v on %s, so this host and its containers cannot "+
		"reach all of that network", e.Subnet, e.Overlap, e.OverlapDev)
	if !e.Free.IsValid() {
		return Bad("egress", text, "renumber that network, because no private subnet is free for the bridge")
	}
	e.Subnet = e.Free
	return Bad("egress", text, e.recreateHint(e.IPv6, cmp.Or(e.ConfiguredMTU, e.MTU)))
}

// summaryResult describes a bridge without faults, and whether it has IPv6.
func (e Egress) summaryResult(f Facts) Result {
	r := Good("egress", fmt.Sprintf("through docker_gwbridge (%v), MTU %d", e.Subnet, e.MTU))
	switch {
	case e.IPv6.IsValid():
		r.Text += fmt.Sprintf(", with IPv6 (%v)", e.IPv6)
	// No dual-stack container uses the bridge, so IPv6 is not worth mentioning.
	case !e.ProposedIPv6.IsValid():
	case f.Report.Router.HasNotice(report.NoticeIPv6ClientsHidden): // that notice is the finding
		r.Text += ", over IPv4 only, which hides the IPv6 clients of published ports. Before you enable IPv6 there, " +
			"see docs/ipv6.md#egress for its effect on the host"
		r.Try = e.recreateHint(e.ProposedIPv6, e.MTU)
	default:
		r.Text += ", over IPv4 only"
	}
	return r
}

// recreateHint is the hint that replaces docker_gwbridge. ipv6 may be invalid.
func (e Egress) recreateHint(ipv6 netip.Prefix, mtu int) string {
	flags := fmt.Sprintf("--subnet %v", e.Subnet)
	if ipv6.IsValid() {
		flags += fmt.Sprintf(" --ipv6 --subnet %v", ipv6)
	}
	if e.Binding.IsValid() {
		flags += fmt.Sprintf(" -o com.docker.network.bridge.host_binding_ipv4=%v", e.Binding)
	}

	return fmt.Sprintf("this drops the bridge's other options, and deletes containers run with --rm: "+
		"stop the containers on weft networks, then: docker network rm docker_gwbridge && "+
		"docker network create %s "+
		"-o com.docker.network.bridge.name=docker_gwbridge -o com.docker.network.bridge.enable_icc=false "+
		"-o com.docker.network.driver.mtu=%d docker_gwbridge", flags, mtu)
}
