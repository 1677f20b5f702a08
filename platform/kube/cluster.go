// Package kube keeps the routers of a Kubernetes cluster in one mesh. On each node, an [Agent] decides how the router
// is launched, points it at other nodes, and reclaims the addresses of deleted nodes. An [Enforcer] applies the
// cluster's network policies. The package does not talk to the API server or start processes itself: cmd/weft-kube
// does both.
//
// The agents share two objects:
//
//   - A [Secret] with the mesh's join token. While it is empty, a compare-and-swap elects the one node that may
//     create the mesh. All other nodes are launched with a token and no peer list, so they cannot create one.
//   - A ConfigMap, the [Roster], which records each node's peer IDs. It tells a deleted node from a host that never
//     was one, such as a Docker host in the same mesh. An annotation on it marks an installation that enforces
//     network policies by default.
//
// Both formats are stable, because agents of different releases share them during a rollout. An Agent starts no
// goroutines, and only [Agent.Ready] may be called concurrently with its other methods.
//
// # Design of network policies
//
//   - The CNI plugin waits until a new pod's policies are applied, because a Pod's status has its address only
//     after its containers have started.
//   - The router resolves pod UIDs to addresses through the oplogs, because the status is late for a new pod,
//     and stale while the API server is unreachable.
//   - The rules run at postrouting, between DNAT and SNAT, where a connection through a Service has its real
//     source and destination.
//   - Isolated pods get no multicast or broadcast, because the router delivers those past the firewall.
package kube

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"
)

var (
	// ErrConflict means that the Secret has changed since it was read.
	ErrConflict = errors.New("another node changed the Secret")
	// ErrForbidden means that the pod's service account lacks a permission, or that one of weft's objects is missing.
	ErrForbidden = errors.New("apply weft's manifest again, with your image and variables")
	// ErrGone means that a resource version is too old to watch from.
	ErrGone = errors.New("the resource version has expired")
)

// Cluster is the Kubernetes API server. Reads are consistent, not cached.
type Cluster interface {
	Nodes(ctx context.Context) ([]Node, error)
	Secret(ctx context.Context) (Secret, error)
	// SetSecret returns ErrConflict unless s.Version is still current.
	SetSecret(ctx context.Context, s Secret) error
	Roster(ctx context.Context) (Roster, error)
	// PatchRoster replaces the given entries, and deletes those that are nil.
	PatchRoster(ctx context.Context, entries Roster) error
	// EnforcesPolicy reports whether SetEnforcesPolicy has been called in this installation.
	EnforcesPolicy(ctx context.Context) (bool, error)
	SetEnforcesPolicy(ctx context.Context) error
	// ServiceRanges returns the ranges of ClusterIPs. The result is empty, but not nil, if the cluster has no such API.
	ServiceRanges(ctx context.Context) ([]netip.Prefix, error)
	// Warn records a warning Event on this pod.
	Warn(ctx context.Context, reason, message string) error
}

// Node is a Kubernetes Node.
type Node struct {
	Name    string
	Created time.Time
	Addrs   []netip.Addr // its first internal and first external address
	Active  bool         // it runs Linux and its kubelet reports, although it is not Ready without a network
}

// Secret is the content of the cluster's Secret.
type Secret struct {
	Token   string // a join token or an invitation; empty until the mesh exists
	Creator string // the node that may create the mesh while Token is empty
	Version string // the resource version
}

// Roster maps node names to peer IDs. A node has several if it was reinstalled, and an empty list while it waits
// for a mesh.
type Roster map[string][]string

// hasMembers reports whether any node has joined a mesh.
func (r Roster) hasMembers() bool {
	for _, ids := range r {
		if len(ids) > 0 {
			return true
		}
	}
	return false
}

func hasNode(nodes []Node, name string) bool {
	return slices.ContainsFunc(nodes, func(n Node) bool { return n.Name == name })
}
