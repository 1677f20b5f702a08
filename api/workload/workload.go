// Package workload defines the API through which the CNI and netavark plugins attach containers. Package
// routerclient calls it.
//
// A workload is a network namespace that such a plugin has attached. Its attachment lasts exactly as long as its
// veth pair. So a plugin can detach it without a router, by deleting the pair, and the router releases the
// addresses of a namespace that was destroyed without a call to the plugin.
package workload

import (
	"net/http"
	"net/netip"
	"strings"
)

// DefaultRunDir is the default directory of the router's API socket.
const DefaultRunDir = "/run/weft"

// StatusNamespace is the status of an error that means that the network namespace is unusable.
const StatusNamespace = http.StatusUnprocessableEntity

// The runtimes, as they appear in keys.
const (
	CNI    = "cni"
	Podman = "podman"
)

// Key returns the key of an attachment: RUNTIME:CONTAINER:INTERFACE.
func Key(runtime, container, iface string) string { return runtime + ":" + container + ":" + iface }

// Container returns the container's ID in a key.
func Container(key string) string {
	_, rest, _ := strings.Cut(key, ":")
	id, _, _ := strings.Cut(rest, ":")
	return id
}

// Interface returns the interface name in a key.
func Interface(key string) string { return key[strings.LastIndexByte(key, ':')+1:] }

// Request is the body of POST /workloads/{key}.
type Request struct {
	Network string `json:"network"` // the runtime's name for the network
	NetNS   string `json:"netns"`   // path of the network namespace
	// NSID identifies the namespace that the caller sees at NetNS. A router in a container may see another.
	NSID    string   `json:"nsid"`
	Name    string   `json:"name,omitempty"` // its DNS name without the mesh domain
	Aliases []string `json:"aliases,omitempty"`
	// Subnets each provide one address, unless a static IP is in them. Without subnets and static IPs, the address
	// comes from the default subnet.
	Subnets []netip.Prefix `json:"subnets,omitempty"`
	// Named replaces Subnets with the subnet that the mesh has assigned to Network, as for a Docker network.
	Named bool `json:"named,omitempty"`
	// IPs are static IPs. One without a prefix length takes that of its subnet.
	IPs      []string `json:"ips,omitempty"`
	MAC      string   `json:"mac,omitempty"`
	Internal bool     `json:"internal,omitempty"` // no default route, even in node mode
	// Labels mean what they mean on a Docker container. See [Request.AddLabels].
	Labels map[string]string `json:"labels,omitempty" list:"long"`
	Ports  []Port            `json:"ports,omitempty" list:"long"` // exposed ports, in ascending order
	// UID identifies a workload that outlives its container ID, as a pod outlives its sandbox.
	UID string `json:"uid,omitempty"`
	// NoPod is set if Name only looks like the POD.NAMESPACE of a Kubernetes pod.
	NoPod bool `json:"no_pod,omitempty"`
}

// Port is a port that a workload exposes.
type Port struct {
	Number uint16 `json:"number"`
	Proto  string `json:"proto"` // "tcp", "udp" or "sctp"
}

// MaxPorts is the number of exposed ports that a plugin passes on. The router publishes no more.
const MaxPorts = 256

// Attachment describes the interface of a workload.
type Attachment struct {
	Addresses    []netip.Prefix `json:"addresses"`
	MAC          string         `json:"mac"`
	MTU          int            `json:"mtu"`
	Gateway      netip.Addr     `json:"gateway"`
	DefaultRoute bool           `json:"defaultRoute"`
	DNS          netip.Addr     `json:"dns,omitzero"` // invalid if the DNS server is disabled
	Domain       string         `json:"domain"`
	Warnings     []string       `json:"warnings,omitempty"`

	// These are set for a dual-stack workload.
	IPv6Addresses []netip.Prefix `json:"ipv6Addresses,omitempty"`
	IPv6Gateway   netip.Addr     `json:"ipv6Gateway,omitzero"`
}

// List is the response to GET /workloads.
type List struct {
	// Networks maps the key of each workload to its network.
	Networks map[string]string `json:"networks"`
	// Waiting explains why no workload can be attached now. It is empty otherwise.
	Waiting string `json:"waiting,omitempty"`
}
