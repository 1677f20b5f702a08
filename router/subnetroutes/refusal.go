package subnetroutes

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/host"
	"weft/internal/advice"
)

// refusal says why a host does not use a prefix. The zero value means that it does use it.
type refusal struct {
	reason, hint string
	// takenByDocker means that the host should accept the prefix, but that one of its Docker networks has the
	// addresses.
	takenByDocker bool
}

const narrowerHint = "advertise a narrower prefix that does not overlap it"

// refusalFor returns why this host does not use a prefix, or zero if it does. own means that it advertises the prefix
// itself, and accepted is the number of prefixes that it has accepted so far.
func (pl *planner) refusalFor(prefix netip.Prefix, own bool, accepted int) refusal {
	if prefix == host.Internet {
		return pl.exitRefusal(own)
	}
	if why := meshConflict(prefix, pl.Range, pl.knownSubnets); why != "" {
		return refusal{reason: "it " + why, hint: narrowerHint}
	}

	// Another host's route needs this host's consent, through --accept-routes.
	switch {
	case own:
		return refusal{}
	case len(pl.Accept) == 0:
		return refusal{reason: "this host was launched without --accept-routes", hint: pl.acceptHint(prefix)}
	case !includes(pl.Accept, prefix):
		return refusal{
			reason: "it is not within the prefixes of --accept-routes: " + joinPrefixes(pl.Accept),
			hint:   pl.acceptHint(prefix),
		}
	}

	// It must also not take traffic from this host's own networks and routes.
	if r := pl.localRefusal(prefix); r.reason != "" {
		return r
	}
	overlaps := func(own netip.Prefix) bool { return own != host.Internet && own.Overlaps(prefix) }
	if i := slices.IndexFunc(pl.ownPrefixes, overlaps); i >= 0 {
		reason := fmt.Sprintf("it overlaps %v, which this host advertises", pl.ownPrefixes[i])
		return refusal{reason: reason, hint: narrowerHint}
	}

	if accepted >= maxAccepted {
		return refusal{
			reason: fmt.Sprintf("this host accepts %d routes, which is the limit", maxAccepted),
			hint:   "combine adjacent prefixes on their gateways",
		}
	}
	return refusal{}
}

// localRefusal checks a prefix against the host's own networks. A wider route through a next hop, such as a company's
// 10.0.0.0/8, yields to a prefix that the operator has listed exactly.
func (pl *planner) localRefusal(prefix netip.Prefix) (r refusal) {
	for _, n := range pl.Own {
		if !n.Prefix.Overlaps(prefix) {
			continue
		}

		why := strings.TrimSuffix(fmt.Sprintf("it overlaps this host's network %v on %s", n.Prefix, n.Dev), " on ")
		switch {
		case n.Docker:
			return refusal{reason: why, hint: dockerHint(n.Dev, prefix), takenByDocker: true}
		case !n.NextHop || n.Prefix.Bits() >= prefix.Bits():
			return refusal{
				reason: why,
				hint:   "let containers reach that network by their default route, or " + narrowerHint,
			}
		case !slices.Contains(pl.Accept, prefix):
			// The search continues, because another network may give a reason that listing the prefix would not remove.
			r = refusal{reason: why + ", and --accept-routes does not list it exactly", hint: pl.acceptHint(prefix)}
		}
	}
	return r
}

// acceptHint returns the command that adds a prefix to the accepted ones.
func (pl *planner) acceptHint(prefix netip.Prefix) string {
	accepted := append(slices.Clip(pl.Accept), prefix)
	return "weft set --accept-routes=" + strings.ReplaceAll(joinPrefixes(accepted), " ", "")
}

// dockerHint says how to take a prefix back from one of Docker's bridges.
func dockerHint(bridge string, prefix netip.Prefix) string {
	move := fmt.Sprintf("give %s another subnet", bridge)
	// Docker names a bridge after the ID of its network, except for its own such as docker0.
	if id, ok := strings.CutPrefix(bridge, "br-"); ok {
		move = advice.StopContainers + ", run `docker network rm " + id + "`, and recreate it with another subnet" +
			advice.KeepOptions + "; then disconnect each container, and connect it again with its aliases"
	}
	return fmt.Sprintf("%s; keep %v out of default-address-pools in /etc/docker/daemon.json", move, prefix)
}

// meshConflict returns why no host can use a prefix, or "". The text completes a sentence about the prefix.
func meshConflict(prefix, meshRange netip.Prefix, subnets []netip.Prefix) string {
	if err := host.CheckRoute(prefix); err != nil {
		return err.Error()
	}
	if meshRange.Overlaps(prefix) {
		return fmt.Sprintf("overlaps the mesh's range %v", meshRange)
	}
	if i := slices.IndexFunc(subnets, prefix.Overlaps); i >= 0 {
		return fmt.Sprintf("overlaps the mesh's subnet %v", subnets[i])
	}
	return ""
}
