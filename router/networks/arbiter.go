package networks

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/internal/prefixes"
	"weft/mesh"
	"weft/peer"
	"weft/router/payload"
)

// MethodChoose is the RPC that asks the arbiter for a network's subnet. The request is the network's name, and the
// reply is the subnet as from payload.EncodePrefix. It is called only if all live hosts advertise
// mesh.FeatureNameCheck.
const MethodChoose = "networks.choose"

const (
	chooseTimeout = 4 * time.Second // on a fast link
	// pendingTTL outlasts Docker's request, within which the caller announces the network or gives up.
	pendingTTL = 30 * time.Second
	maxPending = 256
)

// pendingSubnets holds the subnets that this host has chosen as the arbiter, until their networks are announced.
type pendingSubnets struct {
	mu     sync.Mutex // guards byName, and serializes choices
	byName map[string]pendingSubnet
}

type pendingSubnet struct {
	subnet   netip.Prefix
	chosenAt time.Time
}

// dropAnnounced removes the entries of networks that a host now announces.
func (ps *pendingSubnets) dropAnnounced(announced Registry) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.byName, func(name string, _ pendingSubnet) bool { return announced.subnetOf(name).IsValid() })
}

// HandleChoose serves [MethodChoose]. Concurrent callers get the same subnet if and only if they give the same name.
func (t *Tracker) HandleChoose(_ context.Context, _ peer.ID, body []byte) ([]byte, error) {
	if _, known := t.opts.State.Members(); !known {
		return nil, errors.New("the router is starting")
	}

	name := string(body)
	pending := &t.pending
	pending.mu.Lock()
	defer pending.mu.Unlock()

	// A second caller with the same name gets the earlier choice, although no host announces the network yet.
	maps.DeleteFunc(pending.byName, func(_ string, p pendingSubnet) bool { return time.Since(p.chosenAt) > pendingTTL })
	if p, ok := pending.byName[name]; ok {
		return payload.EncodePrefix(p.subnet), nil
	}
	if len(pending.byName) >= maxPending {
		return nil, errors.New("too many networks are being created")
	}

	// The subnets that are pending for other names count as in use. Only the arbiter offers spare subnets, because
	// hosts that chose among those few independently would collide.
	space, owned := t.reachableSpace()
	space.InUse = slices.Clone(space.InUse)
	for _, p := range pending.byName {
		space.InUse = append(space.InUse, p.subnet)
	}
	space.Spare = func(yield func(netip.Prefix) bool) {
		for _, p := range t.current.Load().history.spareSubnets() {
			if isReusable(p, space, owned) && !yield(p) {
				return
			}
		}
	}

	subnet, err := t.Registry().Assign(name, space)
	if err != nil {
		return nil, err
	}
	pending.byName[name] = pendingSubnet{subnet, time.Now()}
	return payload.EncodePrefix(subnet), nil
}

// isReusable reports whether a spare subnet serves a new network as well as an unused one.
//
// All its owners must be reachable, because one that is cut off may have given it back to its former network. And one
// of them must still own a quarter, from which it can supply further hosts.
func isReusable(p netip.Prefix, space Space, owned map[peer.ID][]netip.Prefix) bool {
	return p.Bits() == subnetBits(space.Range) && countWithin(space.Reachable, p) == size(p) &&
		4*countWithin(owned[mainOwner(owned, p)], p) >= size(p)
}

// queryArbiter asks the arbiter for a network's subnet. The subnet is invalid if the arbiter has chosen none that this
// host can use. answered reports whether the arbiter has replied at all, even with an error.
func (t *Tracker) queryArbiter(arbiter peer.ID, name string, space Space) (subnet netip.Prefix, answered bool) {
	reply, err := t.opts.Call(chooseTimeout, arbiter, MethodChoose, []byte(name))
	_, refused := errors.AsType[*mesh.CallError](err)
	answered = err == nil || refused
	if err == nil {
		subnet, err = payload.ParsePrefix(reply)
	}

	if err != nil || !t.Registry().acceptsArbiterChoice(name, subnet, space) {
		t.opts.Log.Warn("choosing a network's subnet without the arbiter",
			"network", name, "peer", arbiter.String(), "prefix", subnet, "err", err)
		return netip.Prefix{}, answered
	}
	return subnet, true
}

// acceptsArbiterChoice checks the arbiter's choice p against what this host knows. The subnet itself may be in use
// already, because another host of the same network announces it before the name.
func (r Registry) acceptsArbiterChoice(name string, p netip.Prefix, s Space) bool {
	overlaps := func(o netip.Prefix) bool { return o.Bits() > s.Range.Bits() && o.Overlaps(p) }
	ofOther := func(n payload.Network) bool { return n.Name != name && overlaps(n.Subnet) }

	isAssignable := p.Bits() == subnetBits(s.Range) && prefixes.Contains(s.Range, p)
	isHalfReachable := 2*countWithin(s.Reachable, p) >= size(p)
	overlapsSubnet := overlaps(s.Default) || s.overlapsOther(p)
	overlapsNetwork := slices.ContainsFunc(r.distinctNetworks(), ofOther)
	return isAssignable && isHalfReachable && !overlapsSubnet && !overlapsNetwork && !s.Occupied(p)
}
