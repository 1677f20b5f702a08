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

// setFilters writes the tables that restrict traffic, and returns the part of c that they cover. refusal describes the
// rest. Unless refusal.Stale is set, the caller may connect the covered part. The DNS traffic of the listeners in
// untracked bypasses conntrack. mu is held.
func (h *Host) setFilters(c Config, untracked []dnsListener) (covered Config, refusal Refusal, err error) {
	// Each failure adds to the cause of the refusal, and yields an error that tells the operator its effect.
	var effects []error
	recordRefusal := func(cause error, effect string) {
		refusal.Cause = errors.Join(refusal.Cause, cause)
		effects = append(effects, refusedError{fmt.Sprintf("%v, so %s", ErrRefused, effect), cause, keepsRetrying})
	}

	// Policies come first, so that a pod is filtered before the main tables admit it. If they fail, the pods that
	// depend on them are left out.
	covered = c
	if err := h.writeFilters(policyTables(c.Policy, c.IPv6)); err != nil {
		refusal.policyStale, covered.Containers = true, h.withoutUnfilteredPods(c)
		recordRefusal(err,
			"changes to network policies are not enforced, and new pods that a policy selects do not start")
	}

	mainErr := h.writeFilters(covered.mainTables(untracked))
	// New routes may need a module that the kernel lacks, which must not keep the other rules out.
	if nft.IsRefused(mainErr) {
		if fewer, ok := h.writeFewerRoutes(covered, untracked); ok {
			refusal.Routes = routesWithout(c.Routes, fewer.Routes)
			recordRefusal(mainErr, fmt.Sprintf("the routes %v are left out", refusal.Routes))
			covered, mainErr = fewer, nil
		}
	}

	if mainErr == nil {
		refusal.Admitted, h.enforcedConfig = covered.Containers, new(covered)
		if !refusal.policyStale {
			h.writtenPolicy = c.Policy
		}
		return covered, refusal, errors.Join(effects...)
	}

	// The main tables still have earlier rules, or none.
	effect, err := markStale(h, &refusal, covered, nft.IsRefused(mainErr))
	recordRefusal(mainErr, effect)
	return covered, refusal, errors.Join(append(effects, err)...)
}

// refuseInvalid treats a Config that has failed validation like one whose main tables the kernel refuses. h.mu is held.
func refuseInvalid(h *Host, c Config, cause error) error {
	defer h.fastPath.flush()
	// Only a full Apply ends a refusal.
	h.cache.config = nil
	r := Refusal{Cause: cause, invalidConfig: true}
	effect, err := markStale(h, &r, c, true)
	refused := refusedError{fmt.Sprintf("%v, so %s", r.Reason(), effect), cause, keepsRetrying}
	return errors.Join(refused, err, h.applyRefusal(c, r))
}

// markStale records in r that the main tables of c are not in the kernel, and what the earlier rules still cover. It
// returns the effect, as the end of a sentence. With mayLower, it also checks whether the host has any firewall, and
// sets r.FailedClosed if not. h.mu is held.
func markStale(h *Host, r *Refusal, c Config, mayLower bool) (effect string, err error) {
	before := h.Refusal()
	r.Stale, r.Admitted, r.Routes = true, h.stillAdmitted(c.Containers), before.Routes
	if h.enforcedConfig != nil {
		r.Routes = routesWithout(c.Routes, h.enforcedConfig.Routes)
	}

	// A lowered host stays so until the kernel accepts the rules.
	r.FailedClosed = before.FailedClosed
	if mayLower && !r.FailedClosed {
		r.FailedClosed, err = lacksMainRules()
	}
	if r.FailedClosed {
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
func (h *Host) withoutUnfilteredPods(c Config) []Container {
	newVeths := vethsWithout(c.Containers, h.stillAdmitted(c.Containers))
	table := nft.Table{Family: nftables.TableFamilyINet, Suffix: policySuffix}
	// A failed read disconnects nothing.
	deleted, _ := table.LacksChains()
	return slices.DeleteFunc(slices.Clone(c.Containers), func(l Container) bool {
		lostRules := deleted && h.writtenPolicy.selects(l)
		return c.Policy.selects(l) && (lostRules || slices.Contains(newVeths, l.Veth))
	})
}

// selects reports whether p, which may be nil, filters an address of a container.
func (p *Policy) selects(l Container) bool {
	return slices.ContainsFunc(l.Addrs, func(a netip.Prefix) bool {
		pod := p.Pod(a.Addr())
		return pod.Ingress != "" || pod.Egress != ""
	})
}

// writeFewerRoutes retries the main tables of c, which the kernel has refused, without the routes that are not enforced
// yet, because those may need a module that the kernel lacks. It returns the Config that it has written, if ok.
func (h *Host) writeFewerRoutes(c Config, untracked []dnsListener) (fewer Config, ok bool) {
	var enforced Routes
	if h.enforcedConfig != nil {
		enforced = h.enforcedConfig.Routes
	}
	all := c.Routes
	oldAccepted := commonRoutes(all.Accepted, enforced.Accepted)
	oldExported := commonRoutes(all.Exported, enforced.Exported)

	// Exported and accepted routes need different modules, so leave out the new ones of each kind in turn, and only
	// then those of both.
	var candidates []Routes
	if len(oldExported) < len(all.Exported) {
		candidates = append(candidates, Routes{Accepted: all.Accepted, Exported: oldExported})
	}
	if len(oldAccepted) < len(all.Accepted) {
		candidates = append(candidates, Routes{Accepted: oldAccepted, Exported: all.Exported})
	}
	if len(candidates) == 2 {
		candidates = append(candidates, Routes{Accepted: oldAccepted, Exported: oldExported})
	}

	for _, routes := range candidates {
		c.Routes = routes
		var err error
		c.exits, err = h.reconcileExits(routes.Exported)
		if err == nil {
			err = h.writeFilters(c.mainTables(untracked))
		}

		// Only another refusal is a reason to try the next candidate.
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
