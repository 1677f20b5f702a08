package diagnostics

import (
	"context"
	"slices"

	"weft/api/doctor"
	"weft/api/report"
	"weft/router/inventory"
)

// resolveArgument is resolveSubject, but also accepts each address that `weft whois` does. For one of those, the notes
// name its owners. A container is examined as such, and anything else only by its host.
func (s *Service) resolveArgument(
	ctx context.Context, rep report.Report, name string,
) (local *doctor.Container, remote pingTarget, notes []doctor.Result, err error) {
	addr := inventory.ParseAddr(name)
	isNickname := slices.ContainsFunc(rep.Router.Peers, func(p report.Peer) bool { return p.Nickname == name })
	if !addr.IsValid() || isNickname {
		local, remote, err = s.resolveSubject(ctx, rep, name)
		return local, remote, nil, err
	}

	whois, err := s.opts.Whois(ctx, addr)
	if err != nil {
		return nil, remote, nil, err
	}

	// Without one host that has the address, only this host is examined.
	switch owner, found := whois.Holder(); {
	case !found:
	case owner.HostID != rep.Router.ID:
		remote.Peer, remote.Nickname, remote.Container = owner.HostID, owner.Host, owner.ID
	case owner.Kind == report.OwnerContainer:
		if c, found := s.diagnoseContainer(ctx, owner.ID); found {
			local = &c
		}
	}
	return local, remote, []doctor.Result{doctor.Good("address", whois.String())}, nil
}
