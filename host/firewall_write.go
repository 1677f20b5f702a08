package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"weft/host/internal/nft"
)

// writeAttempts is how many writes of a table in a row the kernel must refuse before that has any effect. A write also
// fails if it races with another program's `nft flush ruleset`, and the next one repairs that.
const writeAttempts = 3

// setFilters writes the tables that restrict traffic, and returns the part of c that they cover. Unless Refusal.Stale
// is set, the caller may connect that part. Queries to the listeners in free bypass conntrack. mu is held.
//
// Policies come first, so that a pod is filtered before the main tables admit it.
func (h *Host) setFilters(c Config, free []dnsListener) (covered Config, refusal Refusal, err error) {
	var effects []error
	refuse := func(cause error, effect string) {
		refusal.Cause = errors.Join(refusal.Cause, cause)
		effects = append(effects, refusedError{fmt.Sprintf("%v, so %s", ErrRefused, effect), cause, keepsRetrying})
	}

	covered = c
	if err := h.writeFilters(policyTables(c.Policy, c.IPv6)); err != nil {
		refusal.policyStale, covered.Local = true, h.withoutUnfilteredPods(c)
		refuse(err, "changes to network policies are not enforced, and new pods that a policy selects do not start")
	}

	failed := h.writeFilters(covered.mainTables(free))
	if nft.IsRefused(failed) {
		if fewer, ok := h.writeFewerRoutes(covered, free); ok {
			refusal.Routes = routesWithout(c.Routes, fewer.Routes)
			refuse(failed, fmt.Sprintf("the routes %v are left out", refusal.Routes))
			covered, failed = fewer, nil
		}
	}

	if failed == nil {
		refusal.Admitted, h.enforcedConfig = covered.Local, new(covered)
		if !refusal.policyStale {
			h.writtenPolicy = c.Policy
		}
		return covered, refusal, errors.Join(effects...)
	}

	effect, err := markStale(h, &refusal, covered, nft.IsRefused(failed))
	refuse(failed, effect)
	return covered, refusal, errors.Join(append(effects, err)...)
}

// refuseInvalid treats a Config that has failed validation like one whose main tables the kernel refuses. h.mu is held.
func refuseInvalid(h *Host, c Config, cause error) error {
	defer h.fastPath.flush()
	// Only a full Set ends a refusal.
	h.cache.config = nil
	r := Refusal{Cause: cause, invalidConfig: true}
	effect, err := markStale(h, &r, c, true)
	refused := refusedError{fmt.Sprintf("%v, so %s", r.Reason(), effect), cause, keepsRetrying}
	return errors.Join(refused, err, h.applyRefusal(c, r))
}

// markStale records in r that the main tables of c are not applied, and describes the effect. With mayLower, it also
// checks whether the host has any firewall. h.mu is held.
func markStale(h *Host, r *Refusal, c Config, mayLower bool) (effect string, err error) {
	before := h.Refusal()
	r.Stale, r.Admitted, r.Routes = true, h.stillAdmitted(c.Local), before.Routes
	if h.enforcedConfig != nil {
		r.Routes = routesWithout(c.Routes, h.enforcedConfig.Routes)
	}

	r.Lowered = before.Lowered
	if mayLower && !r.Lowered {
		r.Lowered, err = lacksMainRules()
	}
	if r.Lowered {
		return "this host has no firewall, and its bridge and tunnel are down", err
	}
	return "the previous ones stay in force, and no addition or new restriction takes effect", err
}

// writeFilters reconciles tables in their order, and stops at the first failure.
func (h *Host) writeFilters(tables []nft.Table) error {
	for _, t := range tables {
		err := h.tables.Reconcile(t)
		for attempt := 1; attempt < writeAttempts && nft.IsRefused(err); attempt++ {
			h.log.Debug("repeating a refused write", "err", err)
			err = h.tables.Reconcile(t)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// lacksMainRules reports whether a successful read shows a main table without chains.
func lacksMainRules() (bool, error) {
	inet, inetErr := nft.Table{Family: nftables.TableFamilyINet}.LacksChains()
	bridge, bridgeErr := nft.Table{Family: nftables.TableFamilyBridge}.LacksChains()
	return inet || bridge, errors.Join(inetErr, bridgeErr)
}

// withoutUnfilteredPods returns the containers that the main tables may admit while the kernel refuses c.Policy. That
// excludes the new pods that it selects, and running ones whose earlier rules another program has deleted.
func (h *Host) withoutUnfilteredPods(c Config) []Local {
	fresh := vethsWithout(c.Local, h.stillAdmitted(c.Local))
	table := nft.Table{Family: nftables.TableFamilyINet, Suffix: policySuffix}
	// A failed read disconnects nothing.
	deleted, _ := table.LacksChains()
	return slices.DeleteFunc(slices.Clone(c.Local), func(l Local) bool {
		lostRules := deleted && h.writtenPolicy.selects(l)
		return c.Policy.selects(l) && (lostRules || slices.Contains(fresh, l.Veth))
	})
}

// selects reports whether p, which may be nil, filters an address of a container.
func (p *Policy) selects(l Local) bool {
	return slices.ContainsFunc(l.Addrs, func(a netip.Prefix) bool {
		pod := p.Pod(a.Addr())
		return pod.Ingress != "" || pod.Egress != ""
	})
}

// writeFewerRoutes writes the main tables without the routes that are not applied yet, because those may need what the
// kernel lacks. Exported and accepted routes need different modules, so it first leaves out only one kind.
func (h *Host) writeFewerRoutes(c Config, free []dnsListener) (fewer Config, ok bool) {
	var enforced Routes
	if h.enforcedConfig != nil {
		enforced = h.enforcedConfig.Routes
	}
	all := c.Routes
	accepted, exported := commonRoutes(all.Accepted, enforced.Accepted), commonRoutes(all.Exported, enforced.Exported)

	var candidates []Routes
	if len(exported) < len(all.Exported) {
		candidates = append(candidates, Routes{Accepted: all.Accepted, Exported: exported})
	}
	if len(accepted) < len(all.Accepted) {
		candidates = append(candidates, Routes{Accepted: accepted, Exported: all.Exported})
	}
	if len(candidates) == 2 {
		candidates = append(candidates, Routes{Accepted: accepted, Exported: exported})
	}

	for _, routes := range candidates {
		c.Routes = routes
		var err error
		c.exits, err = h.reconcileExits(routes.Exported)
		if err == nil {
			err = h.writeFilters(c.mainTables(free))
		}
		if !nft.IsRefused(err) {
			return c, err == nil
		}
	}
	return c, false
}

// commonRoutes returns the routes of a whose prefix is in b.
func commonRoutes(a, b []Route) []Route {
	return slices.DeleteFunc(slices.Clone(a), func(r Route) bool { return !hasRoute(b, r.Prefix) })
}

// routesWithout returns the prefixes of the routes of all that are not in some.
func routesWithout(all, some Routes) (missing []netip.Prefix) {
	have := slices.Concat(some.Accepted, some.Exported)
	for _, r := range slices.Concat(all.Accepted, all.Exported) {
		if !hasRoute(have, r.Prefix) {
			missing = append(missing, r.Prefix)
		}
	}
	return missing
}

func hasRoute(rs []Route, p netip.Prefix) bool {
	return slices.ContainsFunc(rs, func(r Route) bool { return r.Prefix == p })
}
