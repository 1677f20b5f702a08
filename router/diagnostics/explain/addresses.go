package explain

import (
	"cmp"
	"context"
	"net/netip"

	"weft/api"
	"weft/api/doctor"
	"weft/api/report"
	"weft/host"
	"weft/mesh"
	"weft/router/access"
	"weft/router/accessrule"
)

// resolveSources sets the sources of a connection. For one that is given as a mesh address, it first finds the owner,
// because the rules would yield a verdict even for an address from which nothing can connect.
func (ex *Explainer) resolveSources(
	ctx context.Context, p access.Plan, st *mesh.State, c *connection,
) (notes []doctor.Result, err error) {
	addr := parseAddr(c.sourceArg)
	isSpecial := addr == host.PublicSource || host.VirtualRange.Contains(addr)
	if !addr.IsValid() || (ex.endAt(p, st, addr).outsideMesh && !isSpecial) {
		c.sources, err = ex.sourceEnds(ctx, p, st, c.sourceArg)
		return nil, err
	}

	whois, err := ex.opts.Whois(ctx, addr)
	if err != nil {
		return nil, err
	}
	owner, _ := whois.Holder()
	switch {
	case host.VirtualRange.Contains(addr):
		return nil, api.BadRequest("give the client's own name or address", "%v; no rule sees it as a source", whois)
	case owner.State == report.WorkloadStopped, owner.State == report.WorkloadRestarting:
		return nil, api.Conflict("start that container first", "%v", whois)
	case addr == host.PublicSource:
		// The translation to that address follows the rules, which see the addresses of the published ports.
		c.sourceArg = accessrule.Published
	}

	if c.sources, err = ex.sourceEnds(ctx, p, st, c.sourceArg); err == nil {
		c.sources[0].subnet = cmp.Or(c.sources[0].subnet, owner.Subnet)
	}
	return ownerNotes(whois), err
}

// checkTargetAddr names the owner of a target that is given as an address, which may be invalid.
func (ex *Explainer) checkTargetAddr(ctx context.Context, addr netip.Addr) ([]doctor.Result, error) {
	if addr == host.PublicSource {
		return nil, api.BadRequest("give the name of a target that `weft ports` lists",
			"%v is the source address of public clients, and accepts no connection", addr)
	}
	if !addr.IsValid() {
		return nil, nil
	}
	// Without an owner, the verdict says what becomes of the connection.
	whois, _ := ex.opts.Whois(ctx, addr)
	return ownerNotes(whois), nil
}

// ownerNotes names the owners of an address, unless that is simply a healthy container.
func ownerNotes(whois report.Whois) []doctor.Result {
	if owner, _ := whois.Holder(); len(whois.Owners) == 0 || owner.State == report.ReplicaHealthy {
		return nil
	}
	return []doctor.Result{doctor.Good("address", whois.String())}
}
