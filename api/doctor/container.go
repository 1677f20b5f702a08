package doctor

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/internal/advice"
	"weft/internal/shell"
)

// Container holds the results of the tests that were run in a container's network namespace.
type Container struct {
	Name string
	// Problem is why the container could not be tested, for example because it is stopped, and Try
	// is what to do about it. Empty: none.
	Problem, Try string
	Starting     bool   // Docker is still starting it, so nothing was tested
	State        State  // of a container that was tested
	Owner        string // the container whose network namespace it shares; empty: it has its own
	// Reattach is the command that restores its interface; empty: `weft attach` with its name.
	Reattach string
	NetNS    string // the path of its network namespace; empty: Docker knows it

	Interface   string   // name of its mesh interface
	NoInterface bool     // it has none
	Addresses   []string // the mesh addresses assigned to it
	Missing     []string // those that its interface lacks
	Down        bool     // its interface is down
	// Misrouted is a mesh address that is routed through another interface, MisroutedVia. It is empty if there is none.
	Misrouted, MisroutedVia string

	Routed []RoutedNetwork

	NoNames   bool   // this host runs no DNS server
	FQDN      string // a mesh name that it resolves, or fails to; empty: it has no name
	Server    string // the DNS server that answered
	Lookup    string // why the name does not resolve; empty: it does
	Rewritten bool   // its resolv.conf no longer lists the server that Docker gave it
	Stalls    string // a DNS server listed before Server that times out; empty: none

	Outbound []Probe // connections from the container to mesh addresses

	Inbound

	Untested string // why a probe could not be run; empty: all were
}

// Inbound says which clients can connect to a container.
type Inbound struct {
	Ports     []string // TCP ports that accept connections from the mesh
	Filtered  []string // TCP ports on which it listens, but that do not answer Source
	Refused   []string // likewise, but they answer with a reset
	Source    string   // the mesh address from which the ports were probed
	Elsewhere []string // address:port of listeners on loopback or other networks only
	Guarded   bool     // it has access rules, which the probes bypass

	// The next two fields are set only on a network with a published port, whose public clients come from PublicSource.
	MisroutesPublic bool     // it has no route to that address through its mesh interface
	ClosedToPublic  []string // those of Ports that do not accept connections from there
	PublicSource    string
}

// Probe is the result of one TCP connection attempt from a container.
type Probe struct {
	Name    string // of the container that has the address; empty: no reply was expected
	Address string
	Outcome ProbeOutcome
}

// ProbeOutcome says how far a connection attempt got.
type ProbeOutcome int

// The outcomes, from best to worst.
const (
	ProbeAnswered     ProbeOutcome = iota
	ProbeUnanswered                // it left the container, and nothing came back
	ProbeReplyDropped              // the reply was dropped inside the container
	ProbeNotSent                   // it did not leave the container
)

// ExamineContainer runs all checks of a container.
func ExamineContainer(c Container) []Result {
	// A container with a Problem, such as a stopped one, could not be tested. An overlapping network may be why.
	switch {
	case c.Problem != "":
		return append([]Result{Bad("container", c.Name+" "+c.Problem, c.Try)}, c.checkRoutedNetworks()...)
	case c.Starting:
		return []Result{Good("container", c.Name+" is starting, and was not tested")}
	}

	results := append([]Result{c.checkState(), c.checkInterface()}, c.checkRoutedNetworks()...)
	// Without a working interface, every other test would fail too.
	if c.NoInterface || c.Down || len(c.Missing) > 0 {
		return results
	}

	if !c.NoNames {
		results = append(results, c.checkNames())
	}
	if c.Untested != "" {
		results = append(results, Bad("connect", "cannot test connections: "+c.Untested,
			"retry; a router that runs in a container needs the NET_RAW capability"))
	}
	return slices.Concat(results, c.checkOutbound(), []Result{c.checkListeners()}, c.checkPublicClients())
}

// checkPublicClients reports that the container would lose the public clients of a published port. That is no failure,
// because the port may forward to another container, or have only private clients.
func (c Container) checkPublicClients() []Result {
	var cause, try string
	switch {
	case c.MisroutesPublic:
		cause = "it does not route that address through " + c.Interface
		try = "exclude " + c.PublicSource + " from the VPN or the routing rules in the container"
	case len(c.ClosedToPublic) > 0:
		cause = "its firewall or routing blocks that address on TCP " + abridgedList(c.ClosedToPublic)
		try = fmt.Sprintf("allow %s in the container's firewall: %s", c.PublicSource, c.listRulesCommand())
	default:
		return nil
	}
	text := "it would lose the public clients of a published port, which come from " + c.PublicSource
	return []Result{Warning("ports", text+": "+cause, try)}
}

// namespaceOwner is the container to which the network namespace belongs.
func (c Container) namespaceOwner() string { return cmp.Or(c.Owner, c.Name) }

// checkState reports the container's health, and its addresses.
func (c Container) checkState() Result {
	// The names of a shared namespace follow the health of its owner, but each container is paused separately.
	subject := c.namespaceOwner()
	if c.State == StatePaused {
		subject = c.Name
	}
	if finding := c.State.Finding(subject); finding.Text != "" {
		finding.Text = subject + " " + finding.Text
		return finding
	}

	text := fmt.Sprintf("%s is running with %s", c.Name, strings.Join(c.Addresses, ", "))
	if c.Owner != "" {
		text += ", in the network namespace of " + c.Owner
	}
	return Good("container", text)
}

// checkInterface reports the first fault of the container's mesh interface, or of its routes.
func (c Container) checkInterface() Result {
	reattach := cmp.Or(c.Reattach, "weft attach "+shell.Quote(c.namespaceOwner()))
	switch {
	case c.NoInterface:
		return Bad("interface", "it has no mesh interface", reattach)
	case len(c.Missing) > 0:
		return Bad("interface", fmt.Sprintf("its interface %s lacks %s", c.Interface, strings.Join(c.Missing, ", ")),
			reattach)
	case c.Down:
		return Bad("interface", fmt.Sprintf("its interface %s is down", c.Interface), reattach)
	case c.Misrouted != "":
		return Bad("interface",
			fmt.Sprintf("its packets to %s are routed through %s: another network or a VPN overlaps the mesh",
				c.Misrouted, c.MisroutedVia),
			"exclude the mesh from the VPN, or give that network other addresses: docker network inspect NETWORK")
	}
	return Good("interface", c.Interface+" is up and routes to the mesh")
}

// checkNames judges the lookup of the container's own mesh name from inside it.
func (c Container) checkNames() Result {
	const keepServer = "configure the program that rewrites its /etc/resolv.conf (often a VPN client, or " +
		"the entrypoint of a kind node) to keep Docker's nameserver line first, or to forward the mesh domain there"

	switch {
	case c.FQDN == "":
		return Good("names", "it has no mesh name; `weft dns-add` gives it one")
	// Lookup is the error of the lookup.
	case c.Lookup != "" && c.Rewritten:
		return Bad("names", "it cannot resolve mesh names: "+c.Lookup, keepServer)
	case c.Lookup != "":
		return Bad("names", "it cannot resolve mesh names: "+c.Lookup,
			"recreate it, adding `$(weft dns-args)` or its weft network to its `docker run`"+advice.ContainerLoss+
				"; if it has a firewall, allow DNS to that server")
	case c.Stalls != "":
		return Bad("names", fmt.Sprintf("every lookup waits for %s to time out before %s answers", c.Stalls, c.Server),
			fmt.Sprintf("list %s first in its /etc/resolv.conf, or in its --dns options", c.Server))
	}
	return Good("names", fmt.Sprintf("it resolves %s through %s", strings.TrimSuffix(c.FQDN, "."), c.Server))
}

// listRulesCommand is the command that shows the container's firewall.
func (c Container) listRulesCommand() string {
	enter := fmt.Sprintf(`-n -t "$(docker inspect -f '{{.State.Pid}}' %s)"`, shell.Quote(c.namespaceOwner()))
	if c.NetNS != "" {
		enter = "--net=" + shell.Quote(c.NetNS)
	} else if path, ok := strings.CutPrefix(c.Name, "netns:"); ok {
		enter = "--net=" + shell.Quote(path)
	} else if pid, ok := strings.CutPrefix(c.Name, "pid:"); ok {
		enter = "-n -t " + pid
	}
	return "nsenter " + enter + " sh -c 'nft list ruleset; iptables-save'"
}

// checkOutbound judges the connections from the container by the best probe, because a single destination may be down
// or filtered on purpose.
func (c Container) checkOutbound() []Result {
	if len(c.Outbound) == 0 {
		return nil
	}

	best := slices.MinFunc(c.Outbound, func(a, b Probe) int { return cmp.Compare(a.Outcome, b.Outcome) })
	allow := fmt.Sprintf("allow traffic on %s in the container's firewall: %s", c.Interface, c.listRulesCommand())

	var result Result
	switch {
	case best.Outcome == ProbeNotSent:
		result = Bad("connect", "a firewall or route in the container blocks its connections to "+best.Address, allow)
	case best.Outcome == ProbeReplyDropped:
		result = Bad("connect", "a firewall in the container drops the replies from "+best.Address, allow)
	// Without a container to connect to, the probe went to an address from which no reply was expected.
	case best.Name == "":
		result = Good("connect", "its packets enter the mesh; there is no other container in its subnet to connect to")
	case best.Outcome == ProbeUnanswered:
		result = Bad("connect",
			fmt.Sprintf("its packets enter the mesh, but %s (%s) does not reply", best.Name, best.Address),
			"weft doctor "+best.Address)
	default:
		result = Good("connect", fmt.Sprintf("it reaches %s (%s)", best.Name, best.Address))
	}
	return []Result{result}
}

// checkListeners judges whether the mesh can reach the container's TCP ports. One open port is enough to pass, because
// the others may be closed on purpose. Filtered ports did not answer the probe, Refused ones reset it, and Elsewhere
// has the listeners on addresses outside the mesh.
func (c Container) checkListeners() Result {
	allow := fmt.Sprintf("allow these ports on %s in the container's firewall: %s", c.Interface, c.listRulesCommand())
	switch closed := slices.Concat(c.Filtered, c.Refused); {
	case len(c.Ports) > 0:
		text := "it accepts connections on TCP " + abridgedList(c.Ports)
		if c.Guarded {
			text += ", if its access rules allow them (see `weft doctor SOURCE TARGET:PORT`)"
		}
		if others := slices.Concat(closed, c.Elsewhere); len(others) > 0 {
			text += "; not reachable from the mesh: " + abridgedList(others)
		}
		return Good("ports", text)
	case len(c.Filtered) > 0:
		return Bad("ports",
			fmt.Sprintf("a firewall in the container blocks connections from %s to TCP %s",
				c.Source, abridgedList(closed)),
			allow)
	case len(c.Refused) > 0:
		return Bad("ports",
			fmt.Sprintf("it refuses connections to TCP %s: it listens on IPv6 only, or its firewall rejects them",
				abridgedList(closed)),
			"listen on 0.0.0.0, or "+allow)
	case len(c.Elsewhere) > 0:
		return Bad("ports", "it accepts no connections from the mesh, and listens only on "+abridgedList(c.Elsewhere),
			c.listenAdvice())
	}
	return Good("ports", "it listens on no TCP port")
}

// listenAdvice is the hint for a container that listens only outside the mesh. A program that is bound to another
// network has usually chosen the default route's address, as SIP phones do when they are set to 0.0.0.0.
func (c Container) listenAdvice() string {
	onOtherNetwork := func(listener string) bool {
		at, _ := netip.ParseAddrPort(listener)
		return at.Addr().Is4() && !at.Addr().IsLoopback()
	}
	if !slices.ContainsFunc(c.Elsewhere, onOtherNetwork) {
		return "configure the server to listen on 0.0.0.0"
	}

	return fmt.Sprintf("select the interface %s or the mesh address %s in the program's settings, or 0.0.0.0 if "+
		"it is set to one address: see docs/reference/docker.md#the-second-interface",
		c.Interface, strings.Join(c.Addresses, " or "))
}
