package attach

import (
	"context"
	"crypto/rand"
	"net/netip"
	"slices"

	"weft/docker"
	"weft/docker/plugin"
	"weft/host"
)

var _ plugin.ExitDriver = (*Networks)(nil)

// HasExited implements [plugin.ExitDriver].
func (n *Networks) HasExited(id string) bool {
	a := n.store.get(n.store.keyOfEndpoint(id))
	return a != nil && !sameNamespace(a)
}

// Leave undoes Join. A container that has exited keeps its address, whereas a running one is disconnected from
// the network and loses it.
func (n *Networks) Leave(ctx context.Context, id string) error {
	n.mu.Lock()
	j := n.joining[id]
	delete(n.endpoints, id)
	delete(n.offered, id)
	n.mu.Unlock()
	if j != nil {
		j.cancel()
		select {
		case <-j.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer n.serve()
	key := n.store.keyOfEndpoint(id)
	if key == "" {
		return nil
	}
	unlock, err := n.lock(ctx, key)
	if err != nil {
		return err
	}
	defer unlock()
	return n.leave(key, id)
}

// leave disconnects a running container from a network. If a start fails, for example on a port conflict,
// Docker calls Leave while the process still exists; such a container keeps its addresses. The container must
// be locked.
func (n *Networks) leave(key, id string) error {
	cs := n.cs
	a := n.store.get(key)
	if a == nil || a.starting || !sameNamespace(a) {
		cs.containerDied(key)
		if a != nil && a.starting {
			n.cs.watcher.inspectLater(key) // it may be running after all, if it was connected a moment ago
		}
		return cs.o.Host.Detach(host.Port{Key: key}) // the interface outlives the process
	}
	if err := n.remain(a, func(e endpoint) bool { return e.ID != id }); err != nil {
		return err
	}
	return cs.rewire(key) // its other networks need the interface that Docker may have taken back
}

// leftWhileStopped removes a running container from the networks that Docker no longer lists for it. Docker
// does not call the driver when a stopped container is disconnected. The container must be locked.
func (n *Networks) leftWhileStopped(c docker.Container) error {
	a := n.store.get(c.ID)
	if a == nil {
		return nil
	}
	return n.remain(a, func(e endpoint) bool {
		return slices.ContainsFunc(c.Networks, func(n docker.Network) bool { return n.ID == e.Network })
	})
}

// remain keeps a container only on the networks for which stays returns true, and releases its other addresses.
// The container must be locked.
func (n *Networks) remain(a *attachment, stays func(endpoint) bool) error {
	cs := n.cs
	b := a.clone()
	b.Networks = slices.DeleteFunc(b.Networks, func(e endpoint) bool { return !stays(e) })
	if len(b.Networks) == len(a.Networks) {
		return nil
	}
	var gone []netip.Addr
	for _, e := range a.Networks {
		if !slices.ContainsFunc(b.Networks, func(other endpoint) bool { return other.Addr == e.Addr }) {
			gone = append(gone, e.Addr)
			b.dropAddr(e.Addr)
		}
	}
	if err := cs.o.Host.Detach(cs.port(b)); err != nil { // an address must be out of use before it is released
		return err
	}
	err := n.store.put(b)
	if err != nil || len(gone) == 0 {
		return err
	}
	cs.o.Space.Free(a.Key, gone...)
	cs.o.Log.Info("container left a network", "container", shortKey(a.Key), "name", a.Name, "addrs", gone)
	cs.o.Poke()
	return nil
}

// passOnLocked returns reservations for those addresses of a removed container that were already returned to
// Docker for a container that is about to join.
func (n *Networks) passOnLocked(a *attachment) (reserved []*attachment) {
	for _, p := range a.Addrs {
		if r := n.reservationLocked(a, p.Addr()); r != nil {
			reserved = append(reserved, r)
			delete(n.returned, p.Addr())
		}
	}
	return reserved
}

// reservationLocked returns a reservation for an address that a is losing, if Docker was given that
// address for a container that has not joined yet. Otherwise it returns nil.
func (n *Networks) reservationLocked(a *attachment, addr netip.Addr) *attachment {
	if !n.returned[addr] {
		return nil
	}
	r := &attachment{Key: heldPrefix + endpointPrefix + rand.Text()}
	r.addAddr(a.prefixOf(addr), slices.Contains(a.Claimed, addr))
	return r
}
