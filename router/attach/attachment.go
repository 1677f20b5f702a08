package attach

import (
	"net/netip"
	"slices"

	"weft/ipam"
	"weft/router/payload"
)

// attachment is the desired state of one container or network namespace. Once it is in the store it is
// immutable, and can only be replaced.
//
// It is stored as JSON under its key in the bucket "attach". Unknown fields are dropped, and missing ones are
// zero.
type attachment struct {
	// Key is Docker's full container ID, or a prefix and an identifier. See runtimeOf.
	Key   string
	Name  string // Docker name; empty for bare namespaces
	NetNS string // namespace path; looked up again at each start of a Docker container
	NSID  string // host.NetNSID of the namespace when it was last seen alive

	Addrs        []netip.Prefix // with the prefix lengths of their subnets
	Claimed      []netip.Addr   // the static addresses among Addrs
	Names        []attachedName
	Offers       []offer `json:",omitempty"` // from labels and exposed ports; reread at each start
	Default      string  // the name that follows `docker rename`; empty if it has none
	NoMulticast  bool
	RewriteHosts bool      // maintain /etc/hosts, which Docker rewrites at each start
	HostsFile    hostsFile `json:",omitzero"`  // set if RewriteHosts is
	AddHosts     []string  `json:",omitempty"` // extra lines for /etc/hosts
	// Servers are the DNS servers of a Docker container, or nil if they are unknown.
	Servers   []netip.Addr
	Unhealthy bool      `json:",omitempty"` // the last health check result that Docker reported
	Readiness readiness `json:",omitzero"`
	// Networks are its endpoints on weft's Docker networks, and Aliases its additional names there.
	Networks []endpoint `json:",omitempty"`
	Aliases  []string   `json:",omitempty"`
	Docker   dockerView `json:",omitzero"` // empty unless it has Networks
	// Balance holds the fully qualified names in labelBalance.
	Balance []string `json:",omitempty"`
	// Affinity is set if labelAffinity applies to them.
	Affinity bool `json:",omitempty"`
	// OneOff holds the fully qualified names that it acts as without having them: see applyOneOff.
	OneOff []string `json:",omitempty"`
	// WithoutDNS is set for a container with LabelWithoutDNS.
	WithoutDNS bool   `json:",omitempty"`
	Access     Access `json:",omitzero"`
	// NoIPv6 is set for a Docker container that has disabled IPv6 with --sysctl.
	NoIPv6 bool `json:",omitempty"`
	// PublishedIPv6 holds the ports that Docker has published for it on IPv6, such as "25/tcp".
	PublishedIPv6 []string `json:",omitempty"`
	// Workload is what its description had, unless that can be requested from Docker.
	Workload workloadInfo `json:",omitzero"`
	// Labels holds its catalog tags, and warnings about its labels.
	Labels labelState `json:",omitzero"`

	// The remaining fields are not persisted.
	running bool
	transient
}

// transient holds the details of an attachment that each router learns again.
type transient struct {
	stored   []byte // its encoding in the state file
	starting bool   // it is joining networks, and Docker has not yet reported it as running
	held     bool   // it is disconnected, because the kernel refuses its firewall rules
	mac      string
	// listedName stands in for Name in the log, until a new container has been inspected.
	listedName string
}

// attachedName is a DNS record of an attachment. It resolves while the container runs.
type attachedName struct {
	FQDN string
	Addr netip.Addr
	Type payload.NameType `json:",omitempty"` // zero for an address record
	Port uint16           `json:",omitempty"`
	Data string           `json:",omitempty"`
}

func (n attachedName) key(container string) payload.NameKey {
	return payload.NameKey{Name: n.FQDN, Addr: n.Addr, Container: container, Type: n.Type, Port: n.Port, Data: n.Data}
}

// wantedMAC returns the MAC address that the user requested, or "". One interface serves all networks.
func (a *attachment) wantedMAC() string {
	for _, e := range a.Networks {
		if e.MAC != "" {
			return e.MAC
		}
	}
	return a.Workload.MAC
}

// each calls f for the attachment's names, and for the SRV and TXT records under its main name.
func (a *attachment) each(domain string, f func(attachedName)) {
	for _, n := range a.Names {
		f(n)
	}
	for _, fqdn := range a.Aliases {
		for _, e := range a.Networks {
			if a.Docker.hasAlias(e.Network, fqdn) {
				f(attachedName{FQDN: fqdn, Addr: e.Addr})
			}
		}
	}
	a.balancedRecords(f)
	a.oneOffRecords(domain, f)
	// ID.NAME is the target of SRV records, and tells all hosts which of several names is canonical.
	main, ok := a.mainName()
	if !ok {
		return
	}
	if len(a.Offers) == 0 && !a.hasNameBesides(main) {
		return
	}
	target := serviceTarget(a.Key, main)
	services(a.Offers, main, domain, target, f)
	aliasServices(a.Offers, a.Aliases, domain, target, f)
	for _, n := range a.Names {
		if n.Type == payload.TypeAddr && n.FQDN == main && target != main {
			f(attachedName{FQDN: target, Addr: n.Addr})
		}
	}
}

// found calls f for the names that should resolve now. It skips stopped containers, and addresses for which
// others returns true.
func (a *attachment) found(domain string, others func(netip.Addr) bool, f func(payload.NameKey)) {
	if !a.running {
		return
	}
	a.each(domain, func(n attachedName) {
		if !n.Addr.IsValid() || !others(n.Addr) {
			f(n.key(shortKey(a.Key)))
		}
	})
}

// removeNames removes a name, or all names if fqdn is empty, from the given addresses, or from all addresses if
// ips is empty. It returns the address of each removed name.
func (a *attachment) removeNames(fqdn string, ips []netip.Addr) (gone []netip.Addr) {
	a.Names = slices.DeleteFunc(a.Names, func(n attachedName) bool {
		hit := (fqdn == "" || n.FQDN == fqdn) && (len(ips) == 0 || slices.Contains(ips, n.Addr))
		if hit {
			gone = append(gone, n.Addr)
		}
		return hit
	})
	if a.isWorkload() { // its aliases are among its names
		a.Aliases = slices.DeleteFunc(slices.Clone(a.Aliases), func(alias string) bool {
			return !slices.ContainsFunc(a.Names, func(n attachedName) bool { return n.FQDN == alias })
		})
	}
	return gone
}

// serviceTarget returns the target of a container's SRV records. It is unique to the container, because others
// may share its main name and offer different services. While none does, DNS answers with the main name.
func serviceTarget(key, main string) string {
	if t := shortKey(key) + "." + main; hasLabelID(key) && len(t) <= 254 { // RFC 1035, including the trailing dot
		return t
	}
	return main
}

// hasLabelID reports whether the short form of a key is a DNS label.
func hasLabelID(key string) bool { return runtimeOf(key) == RuntimeDocker || shortKey(key) != key }

// clone returns a mutable copy. Storing it replaces the original.
func (a *attachment) clone() *attachment {
	c := *a
	c.Addrs = slices.Clone(a.Addrs)
	c.Claimed = slices.Clone(a.Claimed)
	c.Names = slices.Clone(a.Names)
	c.Offers = slices.Clone(a.Offers)
	c.Networks = slices.Clone(a.Networks)
	return &c
}

// addAddr adds an address, or updates its prefix length if the attachment already has it.
func (a *attachment) addAddr(p netip.Prefix, claimed bool) {
	if i := slices.IndexFunc(a.Addrs, func(have netip.Prefix) bool { return have.Addr() == p.Addr() }); i >= 0 {
		a.Addrs[i] = p
	} else {
		a.Addrs = append(a.Addrs, p)
	}
	if claimed && !slices.Contains(a.Claimed, p.Addr()) {
		a.Claimed = append(a.Claimed, p.Addr())
	}
}

// sorted returns the addresses in order. The caller must not modify them.
func (a *attachment) sorted() []netip.Prefix {
	if len(a.Addrs) < 2 { // the common case
		return a.Addrs
	}
	return slices.SortedFunc(slices.Values(a.Addrs), netip.Prefix.Compare)
}

// hasAddr reports whether ps contains a, with any prefix length.
func hasAddr(ps []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ps, func(p netip.Prefix) bool { return p.Addr() == a })
}

// dropAddr removes an address and its names.
func (a *attachment) dropAddr(addr netip.Addr) {
	a.Addrs = slices.DeleteFunc(a.Addrs, func(p netip.Prefix) bool { return p.Addr() == addr })
	a.Claimed = slices.DeleteFunc(a.Claimed, func(c netip.Addr) bool { return c == addr })
	a.Names = slices.DeleteFunc(a.Names, func(n attachedName) bool { return n.Addr == addr })
	a.Networks = slices.DeleteFunc(a.Networks, func(e endpoint) bool { return e.Addr == addr })
}

func (a *attachment) addName(n attachedName) {
	if !slices.Contains(a.Names, n) {
		a.Names = append(a.Names, n)
	}
}

// sameContainer reports whether a and b describe the same run of a container, under the same name.
func (a *attachment) sameContainer(b *attachment) bool {
	return a.NSID == b.NSID && a.NetNS == b.NetNS && a.Name == b.Name
}

// nameAll sets the default name, which may be empty, and adds it to all addresses.
func (a *attachment) nameAll(fqdn string) {
	a.Default = fqdn
	if fqdn == "" {
		return
	}
	for _, p := range a.Addrs {
		a.addName(attachedName{FQDN: fqdn, Addr: p.Addr()})
	}
}

// rename replaces the default name, if the attachment has one.
func (a *attachment) rename(fqdn string) {
	if a.Default == "" || fqdn == "" {
		return
	}
	for i, n := range a.Names {
		if n.FQDN == a.Default {
			a.Names[i].FQDN = fqdn
		}
	}
	a.Default = fqdn
}

func (a *attachment) allocations() []ipam.Allocation {
	var out []ipam.Allocation
	for _, p := range a.Addrs {
		out = append(out, ipam.Allocation{Container: a.Key, Addr: p, Claimed: slices.Contains(a.Claimed, p.Addr())})
	}
	return out
}
