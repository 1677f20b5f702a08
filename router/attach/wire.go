package attach

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"weft/host"
	"weft/internal/workload"
)

// Wire reconciles the interfaces of all running containers. It skips locked containers, so that it cannot undo
// a detach in progress, and requests another reconciliation once they are unlocked.
func (cs *Containers) Wire(all Links) []error {
	cs.links.Store(&all)
	defer cs.networks.serve()
	as := cs.store.all()
	refusal := cs.o.Host.Refusal()
	var errs []error
	if err := cs.followRefusal(as, refusal); err != nil {
		errs = append(errs, err)
	}
	for _, a := range as {
		if !a.running || refusal.Holds(a.Key) {
			continue
		}
		if cs.o.Host.Has(cs.port(a)) || !sameNamespace(a) { // the watcher handles exits
			continue
		}
		unlock, ok := cs.ops.Try(a.Key)
		if !ok {
			cs.ops.WhenFree(a.Key, cs.o.Poke)
			continue
		}
		if err := cs.rewire(a.Key); err != nil {
			errs = append(errs, fmt.Errorf("attach %s: %w", shortKey(a.Key), err))
		}
		unlock()
	}
	return errs
}

// rewire reapplies a container's interface. The container must be locked.
func (cs *Containers) rewire(key string) error {
	a := cs.store.get(key)
	if a == nil || !a.running || cs.checkWithheld(a) != nil {
		return nil
	}
	p := cs.port(a)
	p.Existing = a.isWorkload()
	mac, err := cs.o.Host.Attach(p)
	if errors.Is(err, host.ErrNoInterface) { // followWorkload removes the attachment
		return nil
	}
	if err != nil || mac == a.mac {
		return err
	}
	cs.store.mark(a, func(a *attachment) { a.mac = mac })
	return nil
}

// joined is sorted without the addresses of networks that the container has not joined since it started. Docker may
// have disconnected it from those while it was stopped.
func (a *attachment) joined() []netip.Prefix {
	awaited := func(p netip.Prefix) bool { return a.awaitsJoin(p.Addr()) }
	if !slices.ContainsFunc(a.Addrs, awaited) {
		return a.sorted()
	}
	return slices.DeleteFunc(slices.Clone(a.sorted()), awaited)
}

// port returns the desired interface of a container, using the settings of the latest reconciliation. If they
// change before it is applied, Wire corrects it.
func (cs *Containers) port(a *attachment) host.Port {
	p := host.Port{NetNS: a.NetNS, Key: a.Key, Addrs: a.joined(), Multicast: !a.NoMulticast, MAC: a.wantedMAC()}
	p.IPv6 = cs.ipv6(a, p.Addrs)
	for _, e := range a.Networks {
		if e.ID == "" { // not joined since the container started
			continue
		}
		p.Name, p.Sysctls = e.Interface, append(p.Sysctls, e.Sysctls...)
		if e.MTU > 0 && (p.MaxMTU == 0 || e.MTU < p.MaxMTU) {
			p.MaxMTU = e.MTU
		}
	}
	if a.isWorkload() {
		p.Name, p.NoFastPath = workload.Interface(a.Key), a.runtime() == RuntimeCNI
	}
	if l := cs.links.Load(); l != nil { // otherwise the first reconciliation corrects it
		p.MTU, p.Multicast, p.DNS = l.MTU, p.Multicast && l.Multicast, l.Servers
		p.DefaultRoute = l.DefaultRoute && a.isWorkload() && !a.Workload.Internal
		// An exposure would carry the host's own traffic there.
		if l.Routes != nil && (!a.isOwn() || a.Key == ownPrefix+RoutedKey) {
			p.Routes = l.Routes(p.Addrs)
		}
		// A route to Docker's bridge keeps Docker from connecting the container to it later. So only containers that
		// use a DNS server there get one: those created for an earlier release.
		if a.Servers != nil {
			unused := func(s netip.Addr) bool { return !slices.Contains(a.Servers, s) }
			p.DNS = slices.DeleteFunc(slices.Clone(l.Servers), unused)
		}
	}
	return p
}
