package endpoints

import (
	"net/netip"
	"slices"
)

// Endpoint is a container's connection to a Docker network. It is stored as JSON.
type Endpoint struct {
	Network string     `json:"Network"`       // Docker's network ID
	ID      string     `json:"ID"`            // changes at each container start; empty until it joins
	Addr    netip.Addr `json:"Addr"`          // one of the container's addresses
	MAC     string     `json:"MAC,omitempty"` // from --mac-address

	Interface string   `json:"Interface,omitempty"` // the name asked for; empty means the default
	MTU       int      `json:"MTU,omitempty"`       // the network's option
	Sysctls   []string `json:"Sysctls,omitempty"`
	NoIPv6    bool     `json:"NoIPv6,omitempty"` // the container has disabled IPv6
}

// Joined reports whether the container has joined the network since it last started.
func (e Endpoint) Joined() bool { return e.ID != "" }

// LeaveAll marks all of a container's networks as not joined. Docker joins them one at a time, and may request the
// address for the next one only then.
func LeaveAll(list []Endpoint) {
	for i := range list {
		list[i].ID = ""
	}
}

// Leave marks the endpoint with that ID as not joined. The container keeps its address.
func Leave(list []Endpoint, id string) {
	for i := range list {
		if list[i].ID == id {
			list[i].ID = ""
		}
	}
}

// Awaits reports whether a container has addr only from networks that it has not joined. In the state of release
// 0.5.0, a recreated network has two endpoints with the same address, of which the old one is never joined.
func Awaits(list []Endpoint, addr netip.Addr) bool {
	awaits := false
	for _, e := range list {
		if e.Addr != addr {
			continue
		}
		if e.Joined() {
			return false
		}
		awaits = true
	}
	return awaits
}

// Enter adds an endpoint to a container's list, which it modifies. unused is the container's previous address on that
// network, if none of its endpoints has it any longer.
func Enter(list []Endpoint, e Endpoint) (_ []Endpoint, unused netip.Addr) {
	i := slices.IndexFunc(list, func(was Endpoint) bool { return was.Network == e.Network })
	// The address may have been kept for another network in the same subnet.
	if i < 0 {
		list = slices.DeleteFunc(list, func(o Endpoint) bool { return o.Addr == e.Addr })
		return append(list, e), netip.Addr{}
	}

	// The container has been on this network before, so e replaces that endpoint.
	previous := list[i].Addr
	list = slices.Delete(list, i, i+1)
	// Docker requests the addresses of one subnet in any order. So e may have got the address that was kept for another
	// of the container's networks, which gets the previous one in exchange.
	if other := slices.IndexFunc(list, func(o Endpoint) bool { return o.Addr == e.Addr }); other >= 0 {
		list[other].Addr = previous
	}
	list = append(list, e)

	if slices.ContainsFunc(list, func(o Endpoint) bool { return o.Addr == previous }) {
		return list, netip.Addr{}
	}
	return list, previous
}
