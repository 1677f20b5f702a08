// Package access enforces access rules, on the host that receives the connection. Rules name their sources, but the
// kernel matches addresses, which change whenever a container starts on any host. So the package turns the rules of the
// local containers into the firewall's sets, and keeps those in step with the names of all hosts.
//
// It sends no packet and answers no peer: package accessrule parses rules, package host writes the sets, package
// denylog lists what they have denied, and package explain serves `weft doctor`.
//
// # Terms
//
//   - A target is one local address. It is guarded if its container has rules, and then accepts only what is permitted.
//     It is closed if those rules cannot be applied.
//   - A permit is one element of the firewall's sets: a target, a range of sources and a range of ports
//     ([host.AllowRule]).
//   - A role is what a host announces about one of its addresses: that it is guarded, or that the host's published
//     ports connect from it.
//
// # One reconciliation
//
// The container db at 10.32.0.1 has the label weft.allow=api:5432, and api runs at 10.33.0.2 on another host:
//
//	Guard.Observe   reads the name table and the roles
//	MakePlan        resolves api, checks that its host owns 10.33.0.2, and permits 10.33.0.2 -> 10.32.0.1 port 5432
//	Guard.Adopt     publishes the plan, which is immutable; all other methods only read it
//	host.Host.Apply   writes [Plan.Host] to the kernel
//
// The caller makes these calls in that order, one reconciliation at a time. The plan remembers that it has consulted
// the name api. When another replica of api starts, [Guard.Run] notices and requests the next reconciliation.
//
// # Crashes and partitions
//
// Package attach stores the rules, and the kernel keeps the permits. So they apply while the router is down, but no
// longer follow the names. After a crash, the stored names of other hosts may be older than those permits, so the next
// router inherits the permits from the firewall.
//
// In a partition, the names of unreachable hosts keep admitting their addresses, and new names admit nothing until they
// arrive.
//
// # Invariants
//
//  1. A container whose rules are malformed or too many gets no permit, and one whose rules are unknown gets none for a
//     new source (makePlan, plan.collectPermits). [Target.ClosedBecause] gives the reason.
//  2. A container's name admits its address only while its host owns that address, so the names of a dead host permit
//     nothing to the next owner (sourceResolver.acceptsRecord). A static name may admit any IPv4 address, and inherited
//     permits are not checked against the owner either.
//  3. A restart revokes no access because of outdated names, provided that the firewall still guards the target and can
//     be read. Otherwise, as after a reboot, the stored names apply. Until the first sync with a peer, a target keeps
//     the inherited permits for addresses on other hosts instead of following their names, unless its container or its
//     rules change (plan.compileTarget).
//  4. A host has at most 65,536 permits. Beyond that, the targets that need the most get none, so that they do not
//     close those that need fewer (plan.collectPermits).
package access
