// Package targets finds out which member of the mesh a join target leads to.
//
// A target that does not answer is no fault of its own if it belongs to a member: it may be the member's second NIC or
// former address, or the member may be down, removed or forgotten. The package only attributes targets; package mesh
// dials them.
package targets

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync/atomic"

	"weft/mesh"
	"weft/peer"
)

// Mesh is the part of [mesh.Mesh] that a [Book] reads.
type Mesh interface {
	Targets() []mesh.Target
	State() *mesh.State
}

// bucket holds a peer ID, as text, under the host:port of each target that belongs or belonged to a member. The ID is
// zero if only a join token says so.
const bucket = "targethosts"

// Book remembers the member behind each target across restarts, because a host does not advertise every address that
// has led to it, such as a port forward. It is safe for concurrent use.
type Book struct {
	mesh           Mesh
	tokenEndpoints []string // the endpoints in the join token of this launch
	file           mesh.Store
	log            *slog.Logger
	savedHosts     atomic.Pointer[map[string]peer.ID] // as on disk
}

// New loads a Book. token has the endpoints of the join token with which the router was launched, if any.
func New(m Mesh, token []string, file mesh.Store, log *slog.Logger) (*Book, error) {
	stored, err := file.Load(bucket)
	if err != nil {
		return nil, fmt.Errorf("load the hosts of the targets: %w", err)
	}

	saved := map[string]peer.ID{}
	for addr, text := range stored {
		if saved[addr], err = peer.ParseID(string(text)); err != nil {
			return nil, fmt.Errorf("load the host of target %s: %w", addr, err)
		}
	}

	b := &Book{mesh: m, tokenEndpoints: token, file: file, log: log}
	b.savedHosts.Store(&saved)
	return b, nil
}

// List returns the mesh's targets. Where no host has answered, Peer is the other member that the target belongs to, if
// there is one.
func (b *Book) List() []mesh.Target {
	all := b.mesh.Targets()
	st := b.mesh.State()
	saved := *b.savedHosts.Load()
	for i, t := range all {
		// A target at which this host or a router of another mesh has answered belongs to no other member.
		if t.Peer.IsZero() && t.State != mesh.TargetSelf && !IsOtherMesh(t.Reason) {
			all[i].Peer = memberAt(t, st, saved[t.Addr])
		}
	}
	return all
}

// IsStale reports whether a target from List belonged to a member that this host has forgotten, or that was forgotten
// before this host joined. It is false once some other router answers there.
func (b *Book) IsStale(t mesh.Target) bool {
	st := b.mesh.State()
	lastHost, belonged := (*b.savedHosts.Load())[t.Addr]
	_, known := st.Host(t.Peer)
	switch {
	// The target has never led to a member, its host is still known, this host has no mesh yet, or it is this host.
	case !belonged || known || st.Genesis.IsZero() || t.State == mesh.TargetSelf:
		return false
	case t.Peer.IsZero():
		return !IsOtherMesh(t.Reason)
	}
	return t.Peer == lastHost
}

// IsOtherMesh reports whether a weft router has answered that is not a member, whoever had the address before.
func IsOtherMesh(r mesh.DialFailure) bool {
	switch r {
	case mesh.Clone, mesh.OtherMesh, mesh.OtherRange, mesh.WrongSecret, mesh.OtherProto:
		return true
	}
	return false
}

// memberAt returns the member that advertises a target's address or has its name, or else lastHost, which the target
// has led to before. A live one is preferred, because a replacement often has the address and the name of a dead host.
func memberAt(t mesh.Target, st *mesh.State, lastHost peer.ID) (found peer.ID) {
	name, _, _ := net.SplitHostPort(t.Addr)
	for _, h := range st.Hosts {
		byName := !t.Resolved.IsValid() && h.Record.Nickname == name
		matches := slices.Contains(h.Record.Endpoints, t.Resolved) || byName
		switch {
		case h.Self:
		case matches && h.Liveness == mesh.Alive:
			return h.ID
		case h.ID == lastHost, matches && found.IsZero():
			// Among the rest, the host that the target has led to wins over the first that matches.
			found = h.ID
		}
	}
	return found
}

// Run saves the attributions whenever a channel from next is closed, until ctx is canceled.
func (b *Book) Run(ctx context.Context, next func() <-chan struct{}) error {
	for {
		changed := next()
		// The router already reports a failing disk.
		if err := b.saveHosts(); err != nil {
			b.log.Debug("cannot save the hosts of the targets", "err", err)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// saveHosts stores, for each target (an address that this host dials), the member to which it leads or last led.
// IsStale needs that to recognize the address of a member that is gone. Entries for addresses that are no longer
// targets are deleted, and nothing is written if nothing has changed.
func (b *Book) saveHosts() error {
	previous := *b.savedHosts.Load()
	current := map[string]peer.ID{}
	put := map[string][]byte{} // current, encoded
	st := b.mesh.State()
	for _, t := range b.List() {
		// Keep the stored ID, even of a host that the mesh has forgotten, unless the target now leads to a member.
		id, hasEntry := previous[t.Addr]
		_, leadsToMember := st.Host(t.Peer)
		if leadsToMember {
			id = t.Peer
		}

		// An endpoint in the join token has belonged to some member, even if this host has never learned which. Store
		// the zero ID then, so that IsStale still recognizes it. The token has it as t.Given, before a port was added.
		if leadsToMember || hasEntry || slices.Contains(b.tokenEndpoints, t.Given) {
			current[t.Addr], put[t.Addr] = id, []byte(id.String())
		}
	}
	if maps.Equal(previous, current) {
		return nil
	}

	// Delete the stored addresses that are not written again.
	del := slices.DeleteFunc(slices.Collect(maps.Keys(previous)), func(addr string) bool { return put[addr] != nil })
	if err := b.file.Apply(bucket, put, del); err != nil {
		return err
	}
	b.savedHosts.Store(&current)
	return nil
}
