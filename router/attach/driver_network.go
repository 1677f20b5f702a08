package attach

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"weft/api"
	"weft/docker"
	"weft/docker/plugin"
	"weft/ipam"
)

// Networks implements the Docker network and IPAM drivers for package docker/plugin. It creates ordinary
// attachments.
//
// Docker requests an address before it identifies the container. Until then the address is reserved under a
// temporary ID, and Join moves it to the container.
type Networks struct {
	cs    *Containers
	store *store

	listing   sync.Mutex // serializes sync
	assigning sync.Mutex // serializes assign; locked before changing
	changing  sync.Mutex // serializes changes to store.networks; locked before store.mu

	reconciled atomic.Bool // a full reconciliation has begun since store.networks last changed

	mu        sync.Mutex          // guards the fields below; never held together with store.mu
	endpoints map[string]endpoint // created but not yet joined, by ID
	joining   map[string]*joining // joins running in the background, by endpoint
	released  []netip.Addr        // released by Docker but kept by stopped containers; newest last
	offered   map[string]string   // containers whose interface Docker is moving, by endpoint
	tokens    uint32              // counter of newToken
	ended     bool                // the router is shutting down, so no new join starts

	// returned holds the addresses of stopped containers that were returned to Docker again, for containers that
	// have not joined yet. It is guarded by store.mu.
	returned map[netip.Addr]bool
}

// endpoint is a container's connection to a Docker network.
type endpoint struct {
	Network string     // Docker's network ID
	ID      string     // changes at each container start; empty until it joins
	Addr    netip.Addr // one of the attachment's addresses
	MAC     string     `json:",omitempty"` // from --mac-address

	Interface string   `json:",omitempty"` // the name asked for; empty means the default
	MTU       int      `json:",omitempty"` // the network's option
	Sysctls   []string `json:",omitempty"`
	NoIPv6    bool     `json:",omitempty"` // the container has disabled IPv6
}

// Driver is the name of weft's network and IPAM drivers in Docker.
const Driver = "weft"

const (
	bucketNetwork = "network" // by Docker network ID
	// endpointPrefix is the prefix of the temporary IDs that hold an address until the container is known.
	endpointPrefix = "docker-"
)

var _ plugin.Driver = (*Networks)(nil)

// Networks returns the backend of the Docker plugin.
func (cs *Containers) Networks() *Networks { return cs.networks }

// EngineAnswers reports whether Docker is responding.
func (n *Networks) EngineAnswers() bool {
	n.store.mu.Lock()
	defer n.store.mu.Unlock()
	return n.cs.watcher.connected
}

// Pool returns the subnet for a network that requests the given one, or the default subnet if that is invalid.
// A subnet outside the mesh's range is accepted, for containers with static addresses.
func (n *Networks) Pool(ctx context.Context, subnet netip.Prefix) (netip.Prefix, error) {
	space := n.cs.o.Space
	if ended := n.cs.o.Passes.Until(ctx, func() bool { return space.Range().IsValid() }); ended != nil {
		return subnet, &api.Error{
			Msg:  "this host has not joined a mesh yet, so it cannot allocate addresses",
			Tip:  "`weft status` shows what it is waiting for",
			Code: 503,
		}
	}
	switch {
	case !subnet.IsValid() || subnet == space.DefaultSubnet():
		return space.DefaultSubnet(), nil
	case subnet.Bits() > 30:
		return subnet, api.BadRequest("use a prefix length of 30 or less",
			"subnet %v is too small for a container", subnet)
	}
	return subnet, nil
}

// example returns a subnet of the range to suggest in hints.
func example(whole netip.Prefix) netip.Prefix {
	a := whole.Addr().As4()
	if whole.Bits() <= 23 {
		a[2]++
	}
	return netip.PrefixFrom(netip.AddrFrom4(a), max(24, whole.Bits()))
}

// Obtain returns an address in subnet, restricted to part if that is valid. A stopped container gets its
// previous address back.
func (n *Networks) Obtain(
	ctx context.Context, subnet, part netip.Prefix, wanted netip.Addr, container string,
) (netip.Prefix, error) {
	if p, ok := n.kept(ctx, subnet, wanted, container); ok {
		return p, nil
	}
	if n.isReserved(wanted) {
		return netip.Prefix{}, &api.Error{
			Msg:  fmt.Sprintf("address %v is reserved with --aux-address", wanted),
			Tip:  "choose another address",
			Code: 409,
		}
	}
	if wanted.IsValid() && n.cs.o.CheckStatic != nil {
		if err := n.cs.o.CheckStatic(netip.PrefixFrom(wanted, subnet.Bits())); err != nil {
			return netip.Prefix{}, err
		}
	}
	if whole := n.cs.o.Space.Range(); !wanted.IsValid() && whole.IsValid() && !whole.Overlaps(subnet) {
		tip := fmt.Sprintf("give the container a static address with --ip, or use a subnet such as %v", example(whole))
		return netip.Prefix{}, api.BadRequest(tip,
			"cannot allocate an address in %v, which is outside the mesh's range %v", subnet, whole)
	}
	id := endpointPrefix + rand.Text()
	args := []ipam.AddrArg{{Kind: ipam.ArgNet, Prefix: subnet}}
	switch {
	case wanted.IsValid():
		args[0] = ipam.AddrArg{Kind: ipam.ArgIP, Prefix: netip.PrefixFrom(wanted, subnet.Bits())}
	case part.IsValid() && part != subnet:
		args[0].Prefix = part
	}
	p, err := n.cs.reservations.reserve(ctx, id, args[0])
	if err == nil && p.Bits() != subnet.Bits() { // the same address, in its subnet
		claim := ipam.AddrArg{Kind: ipam.ArgIP, Prefix: netip.PrefixFrom(p.Addr(), subnet.Bits())}
		p, err = n.cs.reservations.reserve(ctx, id, claim)
		if err != nil {
			_, undo := n.cs.reservations.free(context.WithoutCancel(ctx), id, netip.Addr{})
			err = errors.Join(err, undo)
		}
	}
	return p, err
}

// startingTimeout is how long to wait for an inspection before concluding that Docker is starting the container.
// Docker responds within milliseconds for other containers.
const startingTimeout = 300 * time.Millisecond

// stopped is one address of a container that is stopped, or has not joined all of its networks yet.
type stopped struct {
	key, name string
	addr      netip.Addr
	claimed   bool // a static address
}

// kept returns the address of a stopped container if Docker is requesting it to restart that container. Docker
// before 29 does not name the container. A request for a specific address also matches a container that was
// just removed.
func (n *Networks) kept(
	ctx context.Context, subnet netip.Prefix, wanted netip.Addr, container string,
) (netip.Prefix, bool) {
	found := n.stoppedIn(subnet, wanted, container)
	if len(found) > 0 && n.EngineAnswers() { // at startup, Docker starts containers before serving its API
		found = n.asked(ctx, found, wanted.IsValid(), container)
	}
	n.mu.Lock()
	released := slices.Clone(n.released)
	n.mu.Unlock()
	n.store.mu.Lock()
	defer n.store.mu.Unlock()
	found = slices.DeleteFunc(found, func(s stopped) bool { // taken by another call, or released in the meantime
		a := n.store.attached[s.key]
		return n.returned[s.addr] || a == nil || !hasAddr(a.Addrs, s.addr)
	})
	if len(found) == 0 {
		return netip.Prefix{}, false
	}
	rank := func(s stopped) int {
		if s.claimed { // Docker will request it explicitly
			return -2
		}
		return slices.Index(released, s.addr)
	}
	last := slices.MaxFunc(found, func(a, b stopped) int { return rank(a) - rank(b) })
	n.returned[last.addr] = true
	return netip.PrefixFrom(last.addr, subnet.Bits()), true
}

// asked narrows the candidates using Docker's current state, since some may have been removed or renamed.
// Removed ones count only if a specific address was requested.
func (n *Networks) asked(ctx context.Context, found []stopped, wanted bool, container string) []stopped {
	var keys []string
	for _, s := range found {
		keys = append(keys, s.key)
	}
	ask, cancel := context.WithTimeout(ctx, startingTimeout)
	defer cancel()
	names, err := n.cs.o.Docker.Names(ask, keys...)
	removed := func(s stopped) bool { return err == nil && names[s.key] == "" }
	found = slices.DeleteFunc(found, func(s stopped) bool {
		if err == nil {
			s.name = names[s.key]
		}
		return removed(s) && !wanted || !removed(s) && container != "" && s.name != container
	})
	if container == "" && !slices.ContainsFunc(found, removed) {
		return n.starting(ctx, found)
	}
	return found
}

// stoppedIn returns the containers that keep an address in subnet for a network that they have not joined. It
// matches the wanted address if that is valid, and otherwise the container name, if any.
func (n *Networks) stoppedIn(subnet netip.Prefix, wanted netip.Addr, container string) (found []stopped) {
	n.store.mu.Lock()
	defer n.store.mu.Unlock()
	for _, a := range n.store.attached {
		if !a.isDocker() || !wanted.IsValid() && container != "" && a.Name != container {
			continue
		}
		runs := sameNamespace(a)
		for _, e := range a.Networks {
			// A container that has lost its address to a takeover gets a new one, unless it insists on that.
			if runs && e.ID != "" || n.returned[e.Addr] || !wanted.IsValid() && n.cs.lostLocked(e.Addr) {
				continue
			}
			inSubnet := slices.Contains(a.Addrs, netip.PrefixFrom(e.Addr, subnet.Bits())) && subnet.Contains(e.Addr)
			if inSubnet && (!wanted.IsValid() || wanted == e.Addr) {
				found = append(found, stopped{a.Key, a.Name, e.Addr, slices.Contains(a.Claimed, e.Addr)})
			}
		}
	}
	return found
}

// starting returns the containers that Docker is starting, which it reveals by not responding to inspections.
func (n *Networks) starting(ctx context.Context, all []stopped) (found []stopped) {
	ctx, cancel := context.WithTimeout(ctx, startingTimeout)
	defer cancel()
	answered := make([]bool, len(all))
	var asking sync.WaitGroup
	for i, s := range all {
		asking.Go(func() {
			_, err := n.cs.o.Docker.Inspect(ctx, s.key)
			answered[i] = ctx.Err() == nil && (err == nil || isGone(err))
		})
	}
	asking.Wait()
	for i, s := range all {
		if !answered[i] {
			found = append(found, s)
		}
	}
	return found
}

// Release records that Docker no longer uses an address. A container keeps its address until it is removed.
func (n *Networks) Release(ctx context.Context, addr netip.Addr) error {
	n.mu.Lock()
	for id, e := range n.endpoints {
		if e.Addr == addr {
			delete(n.endpoints, id)
		}
	}
	n.released = slices.DeleteFunc(n.released, func(a netip.Addr) bool { return a == addr })
	n.mu.Unlock()
	n.store.mu.Lock()
	delete(n.returned, addr)
	a := n.store.ownerLocked(addr)
	n.store.mu.Unlock()
	switch {
	case a == nil:
		return nil
	case strings.HasPrefix(a.Key, heldPrefix+endpointPrefix):
		_, err := n.cs.reservations.free(ctx, strings.TrimPrefix(a.Key, heldPrefix), addr)
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.released = append(n.released, addr)
	return nil
}

// isGone reports whether err means that Docker no longer knows a container.
func isGone(err error) bool { return errors.Is(err, docker.ErrNotFound) }
