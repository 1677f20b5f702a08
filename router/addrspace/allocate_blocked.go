package addrspace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"

	"weft/api"
	"weft/api/report"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// blockage explains why an allocation waits for other hosts. It is zero if it does not.
type blockage struct{ reason, hint string }

// addTo adds the explanation, if there is one, to the status of a host on which allocations wait.
func (bl blockage) addTo(s *report.IPAMState) {
	if bl != (blockage{}) {
		s.Code, s.Message, s.Hint = report.IPAMOwnersUnreachable, s.Message+" - "+bl.reason, bl.hint
	}
}

// ownersBlockage names the unreachable hosts that own space in the given subnets, and the command that reclaims it.
func (m *Manager) ownersBlockage(ring *ringView, subnets []netip.Prefix) blockage {
	// An absent owner is not alive in the mesh. A silent one is, but does not respond to this host.
	var absent, silent []ipam.HostID
	var affected []netip.Prefix
	for _, subnet := range prefixes.Sorted(subnets) {
		owners := slices.DeleteFunc(ring.ownership().Donors(m.self(), subnet),
			func(o ipam.HostID) bool { return ring.reachable(o) && !m.opts.Tunnels.IsUnresponsive(peer.ID(o)) })
		if len(owners) > 0 && len(affected) < maxHostsShown {
			affected = append(affected, subnet)
		}

		for _, o := range owners {
			list := &absent
			if ring.reachable(o) {
				list = &silent
			}
			if !slices.Contains(*list, o) {
				*list = append(*list, o)
			}
		}
	}
	if len(affected) == 0 {
		return blockage{}
	}

	why := fmt.Sprintf("the remaining addresses in %s belong to %s, which this host cannot reach",
		prefixList(affected), ring.labels(slices.Concat(absent, silent)))
	// A host that others can reach cannot be removed, so the remedy is to repair the connection.
	if len(absent) == 0 {
		return blockage{why, "`weft status connections` shows the endpoints that were tried"}
	}
	return blockage{why, ring.reclaimHint(absent, m.MayBeStale())}
}

// reclaimHint tells the operator how to obtain the addresses of unreachable hosts. A host whose state is
// unconfirmed cannot remove them yet.
func (v *ringView) reclaimHint(absent []ipam.HostID, unconfirmed bool) string {
	// If the mesh refuses this host, the owners only seem dead from here.
	if slices.ContainsFunc(v.State.Notices, isRefusal) {
		return refusedHint
	}

	command := v.removeNamed(absent...)
	if unconfirmed {
		command = "weft prime --alone && " + command
	}
	if len(absent) > 1 {
		return "restart or reconnect those hosts; if they are gone for good: " + command
	}
	return "restart or reconnect that host; if it is gone for good: " + command
}

func isRefusal(n mesh.Notice) bool {
	return n.Code == mesh.NoticeRefusedByMember || n.Code == mesh.NoticeDeparted
}

// explainTimeout turns the deadline of an allocation into an error that says what it has waited for. It returns any
// other waitErr unchanged. lastErr is the result of the allocation's last attempt, if it has made one.
func (m *Manager) explainTimeout(waitErr error, subnet netip.Prefix, lastErr error) error {
	if !errors.Is(waitErr, context.DeadlineExceeded) {
		return waitErr
	}

	reason := "no attempt was completed"
	tip := "`weft status` shows what this host is waiting for"
	if lastErr != nil && !errors.Is(lastErr, context.DeadlineExceeded) {
		reason = lastErr.Error()
	}
	if _, full := errors.AsType[fullError](lastErr); full {
		tip = fullHint
	}

	// Look for what blocks all allocation here. The staleness is refreshed first, because the host may have been
	// suspended during the wait.
	m.mu.Lock()
	stale := m.freshness.allocationBlockage(m.refreshStalenessLocked())
	adoptionErr := m.adoptionErr
	m.mu.Unlock()

	// A cause that blocks every attempt says more than the last attempt's error.
	switch unreachableOwners := m.ownersBlockageIn(subnet); {
	case adoptionErr != nil: // the addresses of running containers are unknown, so none is safe to allocate
		reason = adoptionErr.Error()
	case stale != blockage{}:
		reason, tip = "this host's state may be stale: "+stale.reason, cmp.Or(stale.hint, "try again")
	case unreachableOwners != blockage{}:
		reason, tip = unreachableOwners.reason, unreachableOwners.hint
	}

	return &api.Error{
		Msg:        "timed out waiting for an address",
		Err:        timeoutError(reason),
		HintText:   tip,
		HTTPStatus: http.StatusServiceUnavailable,
	}
}

// timeoutError is a context.DeadlineExceeded whose text is the reason for the wait.
type timeoutError string

func (e timeoutError) Error() string { return string(e) }

func (timeoutError) Unwrap() error { return context.DeadlineExceeded }

// ownersBlockageIn is ownersBlockage for one subnet and the newest ring.
func (m *Manager) ownersBlockageIn(subnet netip.Prefix) blockage {
	ring, err := m.currentRing()
	if err != nil {
		return blockage{}
	}
	return m.ownersBlockage(ring, []netip.Prefix{subnet})
}

// trackWait records that a call waits for an address in subnet, until done is called.
func (m *Manager) trackWait(subnet netip.Prefix) (done func()) {
	m.mu.Lock()
	m.demand.subnets = append(m.demand.subnets, subnet)
	m.mu.Unlock()

	m.adjustWaiters(1, 0)
	return func() {
		m.adjustWaiters(-1, 0)

		m.mu.Lock()
		defer m.mu.Unlock()
		i := slices.Index(m.demand.subnets, subnet)
		m.demand.subnets = slices.Delete(m.demand.subnets, i, i+1)
	}
}
