package report

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"weft/internal/stringers"
)

// Whois is the result of `weft whois`. An address can have several owners: each host has its own virtual IPs, and all
// publishing hosts share the public clients' address.
type Whois struct {
	Address netip.Addr     `json:"Address"`
	Owners  []AddressOwner `json:"Owners"`
	Gaps    Gaps           `json:"Gaps,omitempty"`
}

// Holder returns the owner that has the address on one host's interface or tunnel, if there is exactly one.
func (w Whois) Holder() (holder AddressOwner, found bool) {
	holders := slices.DeleteFunc(slices.Clone(w.Owners), func(o AddressOwner) bool {
		return o.Kind == OwnerName || o.Kind == OwnerVirtualIP
	})
	if len(holders) != 1 {
		return holder, false
	}
	return holders[0], true
}

// String names the owners in a sentence.
func (w Whois) String() string {
	return w.Address.String() + " belongs to " + abridgedList(stringers.Strings(w.Owners))
}

// AddressOwner is what has an address.
type AddressOwner struct {
	Kind    string       `json:"Kind"`         // one of the Owner constants
	Name    string       `json:"Name"`         // for OwnerPublished, the ports that may use the address
	ID      string       `json:"ID,omitempty"` // of a container, as in Workload
	Host    string       `json:"Host"`         // as in Host.Name
	HostID  string       `json:"HostID"`
	Network string       `json:"Network,omitempty"`
	Subnet  netip.Prefix `json:"Subnet,omitzero"`
	State   string       `json:"State,omitempty"` // of a container, as the column HEALTH of `weft containers` shows it
}

// The values of AddressOwner.Kind.
const (
	OwnerContainer   = "container"
	OwnerVirtualIP   = "virtual-ip"
	OwnerClient      = "client"
	OwnerImport      = "import"
	OwnerPublished   = "published" // the source of connections through a host's published ports
	OwnerHost        = "host"
	OwnerReservation = "reservation" // allocated through the API, or for a container that is starting
	OwnerName        = "name"        // a record of `weft dns-add`; Host is the one that has added it
	OwnerUnknown     = "unknown"     // the address lies in the range of a host that has not answered
)

// OwnerOfKey returns the kind, name and ID of an attachment, given its key and the runtime's name for it.
func OwnerOfKey(key, name string) AddressOwner {
	if !IsInfrastructure(key) {
		return AddressOwner{Kind: OwnerContainer, Name: cmp.Or(name, key), ID: key}
	}
	if client, ok := strings.CutPrefix(key, ClientPrefix); ok {
		return AddressOwner{Kind: OwnerClient, Name: client}
	}
	if imported, ok := strings.CutPrefix(key, importPrefix); ok {
		name, _, _ := strings.Cut(imported, "@")
		return AddressOwner{Kind: OwnerImport, Name: name}
	}
	if id, ok := strings.CutPrefix(key, "held:"); ok && id != "weft-node" {
		return AddressOwner{Kind: OwnerReservation, Name: id}
	}
	if key == "weft:publish" {
		return AddressOwner{Kind: OwnerPublished}
	}
	return AddressOwner{Kind: OwnerHost, Name: name}
}

// importPrefix begins the key of an import, which continues with NAME or NAME@NETWORK.
const importPrefix = "weft:import:"

// KnownOwners returns the owners of an address that the replicated state has, without their Host. They may be outdated.
func KnownOwners(r Report, addr netip.Addr) (owners []AddressOwner) {
	for _, p := range r.Router.Peers {
		isAt := func(endpoint string) bool {
			at, _ := netip.ParseAddrPort(endpoint) // an invalid one matches nothing
			return at.Addr() == addr
		}
		if slices.ContainsFunc(p.Endpoints, isAt) {
			owners = append(owners, AddressOwner{Kind: OwnerHost, HostID: p.ID})
		}
	}
	if r.DNS == nil {
		return owners
	}

	// A container has a record for each of its names. The first one stands for all.
	networks := r.networkIndex()
	add := func(o AddressOwner, host string, subnet netip.Prefix) {
		o.HostID, o.Subnet, o.Network = host, subnet, cmp.Or(networks.Name(subnet), stringIfValid(subnet))
		isSame := func(seen AddressOwner) bool { return seen.HostID == host && seen.Kind == o.Kind && seen.ID == o.ID }
		if !slices.ContainsFunc(owners, isSame) {
			owners = append(owners, o)
		}
	}

	workloads := map[containerKey]Workload{}
	for _, w := range Workloads(r) {
		workloads[w.key()] = w
	}
	for _, e := range r.DNS.Entries {
		switch w := workloads[containerKey{e.Peer, ShortContainer(e.Container)}]; {
		case e.Address != addr && e.IPv6Address != addr:
		case e.Container == "":
			add(AddressOwner{Kind: OwnerName, Name: e.Name}, e.Peer, e.Subnet)
		default:
			owner := OwnerOfKey(e.Container, cmp.Or(w.Name, e.Name))
			owner.State = w.Health
			add(owner, e.Peer, e.Subnet)
		}
	}
	for _, stopped := range r.DNS.Stopped {
		if stopped.Address == addr {
			owner := OwnerOfKey(stopped.Container, stopped.Name)
			owner.State = WorkloadStopped
			add(owner, stopped.Peer, stopped.Subnet)
		}
	}
	return owners
}

// String describes the owner in a sentence, as in "container db on host2 (shop, stopped)".
func (o AddressOwner) String() string {
	details := o.Network + ", " + o.State
	if o.Kind == OwnerPublished {
		details = o.Network + ", " + o.Name
	}
	if details = strings.Trim(details, ", "); details != "" {
		details = " (" + details + ")"
	}

	switch o.Kind {
	case OwnerPublished:
		return "the published ports of " + o.Host + details
	case OwnerHost:
		return "the host " + o.Host + details
	case OwnerUnknown:
		return "the range of " + o.Host + ", which has not answered"
	}
	return o.Kind + " " + o.Name + " on " + o.Host + details
}

// RenderWhois formats the table that `weft whois` prints.
func RenderWhois(whois Whois) string {
	rows := [][]string{{"KIND", "NAME", "HOST", "NETWORK", "STATE"}}
	for _, o := range whois.Owners {
		rows = append(rows, []string{o.Kind, o.Name, o.Host, o.Network, o.State})
	}
	return renderRows(rows) + whois.Gaps.Footer()
}
