package access

import (
	"net/netip"

	"weft/dns/directory"
	"weft/internal/prefixes"
	"weft/router/accessrule"
	"weft/router/payload"
)

// sourceResolver resolves the names in rules. It includes workloads that are unhealthy or on unreachable hosts, because
// neither is a reason to interrupt their connections.
type sourceResolver struct {
	names        directory.Directory
	self         string                    // this host's ID
	ownAddrs     []netip.Prefix            // see Inputs
	addrsByHost  map[string][]netip.Prefix // likewise
	roles        map[string][]payload.Role // by host ID
	projectNames map[payload.NameKey]bool  // of all members: see projectNameKind
}

// matchSource returns what a name in a rule means for a container in some subnets.
func (s sourceResolver) matchSource(name string, from []netip.Prefix) directory.Match {
	if name == accessrule.Published {
		publishers := directory.Service{Name: name, Workloads: s.withRole(payload.RolePublisher)}
		return directory.Match{Services: []directory.Service{publishers}}
	}
	d := s.names
	d.Counts = s.acceptsRecord
	return d.Sources(name, from...)
}

// acceptsRecord reports whether a name record may admit its address. A container's record counts only while its host
// owns the address, so that a dead host's names permit nothing to the address's next owner. A member's static record,
// which has no ID, may name any IPv4 address.
func (s sourceResolver) acceptsRecord(w directory.Workload) bool {
	_, member := s.addressesOf(w.Host)
	return member && !w.Addr.Is6() && (w.ID == "" || !w.Addr.IsValid() || s.hostOwns(w.Host, w.Addr))
}

// withRole returns the addresses that hosts announce with a role. A host can give a role only to addresses that it
// owns.
func (s sourceResolver) withRole(kind payload.RoleKind) (found []directory.Workload) {
	for id, roles := range s.roles {
		for _, r := range roles {
			if r.Kind == kind && s.hostOwns(id, r.Addr) {
				found = append(found, directory.Workload{Host: id, Addr: r.Addr})
			}
		}
	}
	return found
}

// hostOwns reports whether a host may send from an address.
func (s sourceResolver) hostOwns(host string, a netip.Addr) bool {
	owned, _ := s.addressesOf(host)
	return prefixes.AnyContains(owned, a)
}

// addressesOf returns the addresses from which a host may send.
func (s sourceResolver) addressesOf(host string) (_ []netip.Prefix, member bool) {
	if host == s.self {
		return s.ownAddrs, true
	}
	owned, member := s.addrsByHost[host]
	return owned, member
}
