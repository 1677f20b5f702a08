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
// reply is the subnet as from payload.EncodePrefix.
const MethodChoose = "networks.choose"

const (
	chooseTimeout = 4 * time.Second // on a fast link
	// promiseTime outlasts Docker's request, within which the caller announces the network or gives up.
	promiseTime = 30 * time.Second
	maxPromises = 256
)

// promises are the subnets that this host has chosen as the arbiter, until their networks are announced.
type promises struct {
	mu     sync.Mutex // guards byName, and serializes choices
	byName map[string]promise
}

type promise struct {
	subnet netip.Prefix
	at     time.Time
}

// kept forgets the promises of networks that are announced.
func (ps *promises) kept(announced Registry) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.byName, func(name string, _ promise) bool { return announced.subnetOf(name).IsValid() })
}

// HandleChoose serves [MethodChoose]. Concurrent callers get the same subnet if and only if they give the same name.
func (t *Tracker) HandleChoose(_ context.Context, _ peer.ID, body []byte) ([]byte, error) {
	if _, known := t.o.Members(); !known {
		return nil, errors.New("the router is starting")
	}
	name, ps := string(body), &t.promises
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.byName, func(_ string, p promise) bool { return time.Since(p.at) > promiseTime })
	if p, ok := ps.byName[name]; ok {
		return payload.EncodePrefix(p.subnet), nil
	}
	if len(ps.byName) >= maxPromises {
		return nil, errors.New("too many networks are being created")
	}
	s, owned := t.reachableSpace()
	s.InUse = slices.Clone(s.InUse)
	for _, p := range ps.byName {
		s.InUse = append(s.InUse, p.subnet)
	}
	s.Spare = func(yield func(netip.Prefix) bool) {
		for _, p := range t.current.Load().history.spare() {
			if reusable(p, s, owned) && !yield(p) {
				return
			}
		}
	}
	p, err := t.Registry().Assign(name, s)
	if err != nil {
		return nil, err
	}
	ps.byName[name] = promise{p, time.Now()}
	return payload.EncodePrefix(p), nil
}

// reusable reports whether a spare subnet serves a new network as well as an unused one.
//
// All its owners must be reachable, because one that is cut off may have given it back to its former network. And one
// of them must still own a quarter, from which it can supply further hosts.
func reusable(p netip.Prefix, s Space, owned map[peer.ID][]netip.Prefix) bool {
	return p.Bits() == subnetBits(s.Range) && overlap(s.Reachable, p) == size(p) &&
		4*overlap(owned[mainOwner(owned, p)], p) >= size(p)
}

// askArbiter returns the arbiter's choice for a network, which is invalid if there is none that this host can use, and
// whether the arbiter has answered at all.
func (t *Tracker) askArbiter(arbiter peer.ID, name string, s Space) (p netip.Prefix, answered bool) {
	reply, err := t.o.Call(chooseTimeout, arbiter, MethodChoose, []byte(name))
	_, refused := errors.AsType[*mesh.CallError](err)
	answered = err == nil || refused
	if err == nil {
		p, err = payload.ParsePrefix(reply)
	}
	if err != nil || !t.Registry().accepts(name, p, s) {
		t.o.Log.Warn("choosing a network's subnet without the arbiter",
			"network", name, "peer", arbiter.String(), "prefix", p, "err", err)
		return netip.Prefix{}, answered
	}
	return p, true
}

// accepts checks the arbiter's choice against what this host knows. The subnet itself may be in use already, because
// another host of the same network announces it before the name.
func (r Registry) accepts(name string, p netip.Prefix, s Space) bool {
	inTheWay := func(o netip.Prefix) bool { return o.Bits() > s.Range.Bits() && o.Overlaps(p) }
	ofOther := func(n payload.Network) bool { return n.Name != name && inTheWay(n.Subnet) }
	return p.Bits() == subnetBits(s.Range) && prefixes.Contains(s.Range, p) && 2*overlap(s.Reachable, p) >= size(p) &&
		!inTheWay(s.Default) && !s.overlapsOther(p) && !slices.ContainsFunc(r.networks(), ofOther) && !s.Occupied(p)
}
