package doctor

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api/report"
	"weft/internal/nicknames"
	"weft/internal/shell"
)

// minIPv6MTU is the minimum for control traffic, which uses IPv6 (RFC 8200, section 5).
const minIPv6MTU = 1280

// udpBlocked returns a predicate for connections whose host is up but unreachable over UDP: they run over TCP, or the
// peer has an error that rules out a tunnel.
func udpBlocked(f Facts) func(report.Connection) bool {
	return func(c report.Connection) bool {
		return c.Path == "tcp" || slices.ContainsFunc(f.Report.Router.Peers, func(p report.Peer) bool {
			return p.ID == c.Peer && p.Error != ""
		})
	}
}

// checkLinks checks the paths to all other hosts. It returns their problems, or else one result that counts them.
func checkLinks(f Facts) []Result {
	// If this host is refused or has not joined, every link fails for a reason that checkMesh reports.
	if f.Report.Router.Refused() || f.isWaiting() {
		return nil
	}

	var out []Result
	direct, stopped, removed := 0, 0, 0
	for _, p := range f.Report.Router.Peers {
		if p.TakenBy != "" && p.State != report.PeerEvicted {
			removed++
		}
	}

	var relayed []string
	for _, c := range f.Report.Router.Connections {
		found := f.checkLink(c)
		out = append(out, found...)
		switch {
		// Neither counts as a path: a link with a problem has its own result, and a host that was taken over is no
		// longer a member.
		case len(found) > 0, f.peerByID(c.Peer).TakenBy != "":
		case f.peerByID(c.Peer).State == report.PeerLeft:
			stopped++
		case c.Path == "relay":
			relayed = append(relayed, f.displayName(c))
		case c.State == report.StateEstablished:
			direct++
		}
	}
	if len(out) > 0 || direct+stopped+removed+len(relayed) == 0 {
		return out
	}

	text := fmt.Sprintf("%d direct", direct)
	if n := len(relayed); n > 0 {
		text += fmt.Sprintf(", %d relayed (%s)", n, abridgedList(relayed))
	}
	if stopped > 0 {
		text += fmt.Sprintf(", %d stopped", stopped)
	}
	if removed > 0 {
		text += fmt.Sprintf(", %d dead and taken over", removed)
	}
	return []Result{Good("links", text)}
}

// abridgedList joins the first five names, and elides the rest.
func abridgedList(names []string) string {
	if len(names) > 5 {
		names = append(slices.Clone(names[:5]), "…")
	}
	return strings.Join(names, ", ")
}

// displayName is the name by which an operator knows the other host, as in `weft hosts`.
func (f Facts) displayName(c report.Connection) string {
	if f.peerByID(c.Peer).Ambiguous {
		return nicknames.Label(c.Peer, c.Nickname)
	}
	return cmp.Or(c.Nickname, c.Peer, c.Endpoint)
}

// checkLink returns the problem of the path to one host, if any. The first case that applies is the most specific
// cause.
func (f Facts) checkLink(conn report.Connection) []Result {
	host := f.displayName(conn)
	member := f.peerByID(conn.Peer)

	switch {
	case slices.Contains(f.OneWay, conn.Peer):
		return []Result{Bad("udp", "packets from "+host+" arrive, but those of this host get no answer",
			"check whether the firewall of "+host+" has banned this host, as CrowdSec or fail2ban may; "+
				f.openUDPHint(conn))}
	case udpBlocked(f)(conn):
		effect := "there is no tunnel"
		if conn.Path == "tcp" {
			effect = "traffic falls back to TCP, which is slow"
		}
		return []Result{Bad("udp", fmt.Sprintf("UDP to %s is blocked: %s", host, effect), f.openUDPHint(conn))}
	// No host has answered at this target. That is not repeated if a notice has the same error.
	case conn.Peer == "" && conn.Error != "":
		if slices.ContainsFunc(f.Report.Router.NoticeDetails, func(n report.Notice) bool {
			return strings.Contains(n.Message, conn.Endpoint+": "+conn.Error)
		}) {
			return nil
		}
		return []Result{Bad("links", fmt.Sprintf("%s: %s", conn.Endpoint, conn.Error),
			"run `weft doctor` on that host; if no host should be at that address: weft forget "+
				shell.Quote(conn.Endpoint))}
	// The host was stopped or removed on purpose, or the first attempt is still in progress.
	case member.State == report.PeerLeft, member.TakenBy != "",
		conn.State == report.StateConnecting && conn.Error == "":
		return nil
	case f.isDead(conn):
		argument := cmp.Or(member.Argument(), conn.Peer)
		text := host + " is not responding"
		remove := "after a minute, run weft rmpeer " + argument
		if f.lacksQuorum() {
			text, remove = text+", and the remaining voters have no quorum", "weft rmpeer --force "+argument
		}
		return []Result{Bad("links", text, "start it and run `weft doctor` there; "+
			"if it is running, check whether a firewall here has banned it; "+
			"if it is running at another address: weft connect ADDRESS; if it is permanently gone: "+remove)}
	// The host is not known to be down, but there is no tunnel to it.
	case conn.State != report.StateEstablished:
		text := fmt.Sprintf("%s is unreachable: %s", host, conn.Error)
		if len(conn.Tried) > 0 {
			text += ", and no answer from " + abridgedList(conn.Tried)
		}
		return []Result{Bad("links", text,
			"open TCP and UDP port "+fmt.Sprint(f.Report.Router.Port)+
				" on either host: see docs/paths.md#avoid-relays")}
	case conn.MTU > 0 && conn.MTU < minIPv6MTU:
		return []Result{f.lowMTUResult(conn)}
	}
	return nil
}

// isDead reports whether a connection leads to a host that has failed and has not been removed.
func (f Facts) isDead(c report.Connection) bool {
	p := f.peerByID(c.Peer)
	connecting := c.State == report.StateConnecting && c.Error == ""
	absent := p.State == report.PeerFailed || p.State == report.PeerUnseen
	return c.State != report.StateEstablished && !connecting && p.TakenBy == "" && absent
}

func (f Facts) hasDeadHosts() bool { return slices.ContainsFunc(f.Report.Router.Connections, f.isDead) }

// peerByID returns the member with that ID, or the zero value.
func (f Facts) peerByID(id string) report.Peer {
	for _, p := range f.Report.Router.Peers {
		if p.ID == id {
			return p
		}
	}
	return report.Peer{}
}

// openUDPHint is the hint that names the UDP ports of both hosts, and the user of a confined tunnel process.
func (f Facts) openUDPHint(c report.Connection) string {
	here := fmt.Sprint(f.Report.Router.Port)
	there := here
	if all := f.peerByID(c.Peer).Endpoints; len(all) > 0 {
		if at, err := netip.ParseAddrPort(all[0]); err == nil {
			there = fmt.Sprint(at.Port())
		}
	}

	hint := fmt.Sprintf(
		"open UDP port %s here and %s on %s, and in any firewall between them: see docs/firewall.md#ports-to-open",
		here, there, f.displayName(c))
	if user := f.Report.Router.TunnelProcess.User; user != 0 {
		// Such rules pass the router's probes, so it avoids the endpoint for ten minutes, unless it is restarted.
		hint += fmt.Sprintf("; if firewall or routing rules here select packets by user, treat the tunnels' user %d "+
			"like root, and restart the router", user)
	}
	return hint
}

// maxClockSkew is the tolerated clock skew. Invitations expire by the clock, and WireGuard rejects handshakes from a
// host whose clock was set back.
const maxClockSkew = time.Minute

// checkClock compares the clocks of the queried hosts with their median.
func checkClock(f Facts) []Result {
	// Each host's Ahead is relative to this one, which therefore takes part with 0.
	all := []Other{{Host: f.hostName()}}
	var others []string
	for _, o := range f.Others {
		if o.Error == "" {
			all = append(all, o)
			others = append(others, o.Host)
		}
	}
	if len(all) == 1 {
		return nil
	}

	slices.SortStableFunc(all, func(a, b Other) int { return cmp.Compare(a.Ahead, b.Ahead) })
	median := all[len(all)/2].Ahead
	// Two hosts have no majority, so this host's clock is the reference.
	if len(all) == 2 {
		median = 0
	}

	var out []Result
	for _, other := range all {
		skew := other.Ahead - median
		if skew.Abs() <= maxClockSkew {
			continue
		}

		reference := "those of the other hosts"
		if len(all) == 2 {
			reference = "that of " + f.hostName()
		}
		direction := "ahead of"
		if skew < 0 {
			direction = "behind"
		}

		r := Bad("clock", fmt.Sprintf("its clock is %v %s %s", skew.Abs().Round(time.Second), direction, reference),
			"timedatectl set-ntp true, then check `timedatectl`")
		// The finding is listed under the host whose clock must be corrected.
		r.Host = other.Host
		out = append(out, r)
	}
	if len(out) > 0 {
		return out
	}

	slices.Sort(others)
	return []Result{Good("clock", "agrees with "+abridgedList(others))}
}
