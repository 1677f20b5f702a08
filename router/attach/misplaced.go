package attach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api"
	"weft/internal/textinput"
	"weft/ipam"
	"weft/router/internal/networks"
	"weft/router/payload"
	"weft/router/report"
)

// This file is this package's part of the rule that router/internal/networks states: an address is connected only to
// the network that it was given for.

// clientDNSKey holds the address at which WireGuard clients query the DNS server. It never leaves this host.
const clientDNSKey = heldPrefix + remotePrefix + ".dns"

// Addresses returns this host's addresses, with the networks that they were allocated for.
func (cs *Containers) Addresses() (all []networks.Address) {
	cs.store.read(func(tx *storeTx) {
		for key, a := range tx.attached {
			if key == clientDNSKey {
				continue
			}
			requested := isDockerReservation(key)
			for _, p := range a.Addrs {
				one := networks.Address{
					Allocation: ipam.Allocation{Container: key, Addr: p, Claimed: slices.Contains(a.Claimed, p.Addr())},
					Holder:     a.holder(),
					OnDocker:   requested,
					Active:     a.running || a.starting || requested,
				}
				for _, e := range a.Networks {
					if e.Addr == p.Addr() {
						w := tx.networks[e.Network]
						one.OnDocker, one.Network = true, w.Name
						one.Moved = w.hasLeft(p)
					}
				}
				all = append(all, one)
			}
		}
	})
	return all
}

// holder returns the name by which notices about addresses refer to the attachment.
func (a *attachment) holder() string {
	return cmp.Or(a.Name, strings.TrimPrefix(shortKey(a.Key), heldPrefix))
}

// isLeftBehind reports whether the Docker network of an address has given up its subnet.
func (tx *storeTx) isLeftBehind(a *attachment, addr netip.Prefix) bool {
	return slices.ContainsFunc(a.Networks, func(e endpoint) bool {
		return e.Addr == addr.Addr() && tx.networks[e.Network].hasLeft(addr)
	})
}

// hasLeft reports whether a network has given up the subnet of an address.
func (w networkRecord) hasLeft(addr netip.Prefix) bool { return w.Yielded && w.Subnet != addr.Masked() }

// attachChecked is attachLocked after the request's check. The next reconciliation then records for the new addresses
// the networks that the check has seen.
func (cs *Containers) attachChecked(t Spec, req Request, got []ipam.Allocation) ([]netip.Addr, error) {
	if req.check == nil {
		return cs.attachLocked(t, req, got)
	}
	if cs.o.Reconciling != nil {
		cs.o.Reconciling.Lock()
		defer cs.o.Reconciling.Unlock()
	}
	if err := req.check(); err != nil {
		return nil, err
	}
	return cs.attachLocked(t, req, got)
}

// checkNewAddress returns an error if an address that Docker has just obtained would lead into another network. The
// start of a container does not wait for the reconciliation that would find it misplaced.
func (n *Networks) checkNewAddress(w networkRecord, addr netip.Prefix) error {
	if w.hasLeft(addr) {
		return &api.Error{
			Msg:  fmt.Sprintf("the network %s gave up %v while the container was starting", w.Name, addr.Masked()),
			Tip:  "start the container again",
			Code: 409,
		}
	}
	if n.cs.o.CheckNetwork == nil {
		return nil
	}
	return n.cs.o.CheckNetwork(payload.Network{Name: w.Name, Subnet: w.Subnet, Assigned: w.Token.IsValid()})
}

// firstUseLimit outlasts the request for which a network was assigned its subnet. Until then it keeps the subnet.
const firstUseLimit = 30 * time.Second

// Yield takes their assigned subnets from some Docker networks. The next container of each gets the subnet that the
// network's name has then.
func (n *Networks) Yield(contested []payload.Network) error {
	if len(contested) == 0 {
		return nil
	}
	return n.change(func(made map[string]networkRecord) error {
		for id, w := range made {
			yields := slices.Contains(contested, payload.Network{Name: w.Name, Subnet: w.Subnet, Assigned: true})
			if !yields || time.Since(w.assigned) < firstUseLimit {
				continue
			}
			n.cs.o.Log.Warn("a network gives up its subnet, which other hosts dispute",
				"network", w.Name, "subnet", w.Subnet)
			w.Subnet, w.Yielded = netip.Prefix{}, true
			made[id] = w
		}
		return nil
	})
}

// MisplacedNotices describes the disconnected addresses that need the operator.
func (cs *Containers) MisplacedNotices(all []networks.Misplaced) (out []report.Notice) {
	for _, m := range all {
		a := cs.store.get(m.Container)
		if a == nil || !hasAddr(a.Addrs, m.Addr.Addr()) {
			continue
		}
		hint := a.relocation(m, cs.o.Domain, cs.o.RunDir)
		if hint == "" {
			continue
		}
		network := "the subnet " + m.Addr.Masked().String()
		if m.For != "" {
			network = "the network " + m.For
		}
		why := "which no longer has that subnet"
		if m.Rival.Name != "" {
			why = fmt.Sprintf("but %v is now the subnet of %s", m.Rival.Subnet, m.Rival.Name)
		}
		out = append(out, report.Notice{
			Code: report.NoticeNetworkConflict,
			Message: fmt.Sprintf("%s is disconnected: its address %v was given for %s, %s",
				m.Holder, m.Addr.Addr(), network, why),
			Hint: hint,
		})
	}
	return out
}

// relocation returns what gives a workload an address in its own network again, or "" if the operator need not act.
func (a *attachment) relocation(m networks.Misplaced, domain, runDir string) string {
	lostSubnet := m.Rival.Subnet == m.Addr.Masked()
	detach := fmt.Sprintf("weft detach ip:%v %s", m.Addr, a.argument())
	switch {
	case a.isRemote():
		name := strings.TrimPrefix(a.Key, heldPrefix+remotePrefix)
		return "add the client again after: weft client rm " + textinput.ShellQuote(name)
	case a.isOwn() && lostSubnet && !m.Claimed:
		return "start a container on " + m.For + ", and the address moves there"
	case a.isOwn(), a.Key == NodeKey:
		return "repeat the setting that requested this address, after removing it"
	case m.OnDocker && lostSubnet: // the conflict between the two Docker networks has its own notice
		return ""
	case a.isWorkload() && lostSubnet:
		return "correct the subnet in its network configuration, then: " + a.restartCommand()
	case m.OnDocker, a.isWorkload(), a.isReservation():
		return a.recovery(m.Addr, domain, runDir)
	case lostSubnet:
		return "attach it to the subnet that `weft networks` lists for " + m.For + ", after: " + detach
	}
	return detach + " && " + a.attachCommand("net:"+m.Addr.Masked().String())
}

// checkReturning returns an error if a container that ran through a reset must not get its address back.
func (n *Networks) checkReturning(networkID string, addr netip.Prefix) error {
	w := n.store.network(networkID)
	if w.Subnet != addr.Masked() {
		return fmt.Errorf("%v is no longer the subnet of the network %s", addr.Masked(), w.Name)
	}
	var err error
	if n.cs.o.CheckReturning != nil {
		err = n.cs.o.CheckReturning(payload.Network{Name: w.Name, Subnet: w.Subnet, Assigned: w.Token.IsValid()}, addr)
	}
	if inside := n.cs.o.Subnets.Inside(w.Subnet); err == nil && len(inside) > 0 {
		err = fmt.Errorf("%s on another network now has an address in %v", inside[0], w.Subnet)
	}
	if err == nil || w.Token.IsValid() || w.Subnet == n.cs.o.Space.DefaultSubnet() {
		return err
	}
	return explicitSubnetError{err}
}

// explicitSubnetError refuses an address in a subnet that the user chose, from which a restart does not move it.
type explicitSubnetError struct{ error }
