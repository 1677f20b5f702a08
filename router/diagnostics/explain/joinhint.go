package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/internal/shell"
	"weft/router/access"
	"weft/router/attach"
)

// dockerName returns the name of the local Docker container that has an address, or "" if there is none.
func (ex *Explainer) dockerName(p access.Plan, a netip.Addr) string {
	t := p.Target(a)
	// The keys of all other runtimes have a prefix.
	if t == nil || t.IsClient || strings.Contains(t.Key, ":") {
		return ""
	}
	return ex.opts.Containers.NameOf(t.Key)
}

// joinHint names the target's network, and says how the source with index i can join it. The hint has a command only if
// the source is known to be a host, a WireGuard client or a Docker container.
func (ex explanation) joinHint(i int) string {
	const general = "connect both to the same network"
	from := ex.origins[i]
	details := from.assessment.sourceAt(i)
	container := shell.Quote(shorten(details.Docker))
	network := shell.Quote(cmp.Or(ex.targetNetwork, ex.targetAssessment.Subnet.String()))
	where := "the target is on the network " + network
	isSource := func(own netip.Prefix) bool { return own.Addr() == ex.sources[i].addr }

	var steps string
	switch {
	case details.Client:
		// The value of --network is a list in CSV syntax.
		if strings.ContainsAny(ex.targetNetwork, `,"`) {
			network = ex.targetAssessment.Subnet.String()
		}
		steps = "`weft client rm NAME && weft client add NAME --network " + network + "`, " +
			"adding the client's present networks and other flags, and install the new configuration"
	case !from.assessment.Node && slices.ContainsFunc(from.assessment.Own, isSource):
		// The source is an exposed host.
		steps = "`weft expose net:" + network + "`, which lets all users of that host reach the network, " +
			"and opens the host to it"
	case details.Docker == "":
		return where + "; " + general
	case ex.targetNetwork == "":
		// A subnet without a name is not a Docker network.
		steps = "`weft attach net:" + network + " " + container + "`, which opens it to that network"
	default:
		steps = "`docker network connect " + network + " " + container + "`, which opens it to that network"
		// Docker networks exist per host, and the router creates only the default one everywhere.
		if from.host.ID != ex.targetHost.ID && ex.targetNetwork != attach.Driver {
			steps += " (if that host lacks this weft network, create it first with the same options, such as " +
				"--internal, and give a Compose network PROJECT_KEY the label com.docker.compose.network=KEY: " +
				"see docs/containers.md#docker-networks)"
		}
	}
	return fmt.Sprintf("%s; on %s, run %s", where, hostName(ex.state, from.host.ID), steps)
}
