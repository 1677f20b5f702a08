// Package networks makes a Docker network's name mean the same subnet on every host. It assigns subnets to networks
// that have none, and tells all other components which subnets exist: see [Snapshot].
//
// The firewall knows a network only by its subnet. But hosts must create networks without a quorum, and subnets are
// reused, so two hosts can have one subnet for different networks. The package makes that rare, and keeps such networks
// apart when it happens. [Registry] is pure. [Tracker] connects it to the oplogs and the state file, and starts no
// goroutine.
//
// # Terms
//
//   - A subnet is explicit if the user chose it with --subnet, and assigned if weft did. Networks with the same
//     explicit subnet are one network, but see [Tracker.CheckProjectNetwork]. Two networks conflict if they have one
//     subnet and different names, and weft assigned either.
//   - A host announces its networks in its oplog. That includes a removed one in which it still has an address, such as
//     a WireGuard client's, until another network has that name or subnet.
//   - A host selects one network for each subnet. Its selection (selection.go) holds these choices, and the network
//     that each local address was allocated for. An address that was requested by CIDR joins the selected one.
//   - The arbiter is the largest owner of the range that is alive. Each host determines it for itself.
//   - A removed network's subnet is reserved for its name, so that `docker compose down` and `up` keep it. Later it is
//     spare, and any network may get it. Each host keeps its own history of this (history.go).
//
// An assigned subnet goes through these states:
//
//	        a network           no member            it is not among the last 64
//	        takes it            announces it         removed ones, or they are too large
//	free ─────────────► in use ─────────────► reserved ─────────────────────────────► spare
//	                     ▲  ▲                     │                                     │
//	                     │  └── its name returns ─┘                                     │
//	                     └───────────────── the arbiter gives it to a new network ──────┘
//
// # How a network gets its subnet
//
// Compose creates its networks without --subnet. Docker reveals a network's name only after that, so package attach
// calls [Tracker.Assign] when the first container on this host asks for an address:
//
//  1. If a member announces the name, even a dead one, the network takes that subnet.
//  2. Otherwise it takes the subnet that is reserved for the name, if reachable hosts own enough of it.
//  3. Otherwise it asks the arbiter (arbiter.go), which reuses a spare subnet or applies step 4, and remembers its
//     choice for 30 s, or until the network is announced.
//  4. Without an answer, it takes the first free candidate, in an order that depends only on the name. Hosts that
//     create the same network concurrently therefore still agree. Subnets that are reserved for other names come last.
//
// Only an owner can grant addresses, and a dead host stays one until `weft rmpeer`. So step 4 prefers a candidate that
// reachable hosts own for the most part, and that the default subnet can spare (available.go). Failure detection takes
// seconds, so Assign also probes the main owner, and chooses again without it if it does not respond. If no candidate
// qualifies, the network takes one of an unreachable host's, and its containers wait for that host.
//
// # Two partitioned hosts choose one subnet
//
// This is testdata/partition.txt, which a test runs. A owns nearly all of the range.
//
//	1  A assigns 10.36.132.0/22 to the network cloud, and starts a container.
//	2  B assigns the same subnet to search. Its container waits for an address.
//	3  The partition ends. Each host refuses the other in that subnet, even before the oplogs have synced.
//	4  After the sync, the refusals stay, and both hosts report the conflict.
//	5  search has no connected container, so B moves it to 10.36.140.0/22.
//
// If both networks had running containers, both would keep the subnet, and stay apart until the operator removes one.
// Likewise, a name that gets different subnets on the two sides is split, and [Tracker.Conflicts] reports that. Hosts
// whose histories differ can split a name even without a partition: see subnetChoice.needsArbiter.
//
// # Invariants
//
// Together, they keep an address that was allocated for one network from being connected to a conflicting one. With a
// peer that lacks mesh.FeatureNameCheck, that holds only once its announcement has arrived.
//
//  1. A network that conflicts with the selected one has no subnet on this host, so no route, access rule or published
//     port resolves to it (Tracker.publishState). This host's own Docker networks are selected first, so a peer's
//     network never displaces them (selectionInput.selectNetworks). Among the networks of peers, the selected one
//     stays, so hosts may select different ones.
//  2. A local address is misplaced, and stays disconnected, if its network conflicts with the selected one, if its
//     Docker network has given up the subnet, or if weft allocated it for a wider subnet and it lies in an assigned one
//     (newSelection).
//  3. In an assigned subnet that it uses, a host accepts a peer's packets and names only while the peer announces the
//     same name for it (selection.refusedSubnets), but see "Unsupported hosts". While its own state may come from a
//     backup, as after a reboot, it accepts no peer there. A mere pause of the router does not count (Options.Stale). A
//     subnet that the peer uses inside the assigned one is exempt, unless wider addresses may lie in it (nested.go).
//  4. A Docker network gives up its subnet only if weft assigned it, and it has no connected container
//     ([Tracker.Yielding]). subnetClaims.checkMayKeep says when it must, as on a removed host that returns.
//  5. The default network gets no address in a reserved or spare subnet ([Snapshot.WithReserved]). Hosts announce the
//     subnets in which it has one, and no new network gets those (Tracker.updateOccupied).
//
// # Crashes
//
// Each reconciliation stores the history, and the networks of the addresses that Docker has not requested. A new router
// starts from those, and does not advance the history until it knows the members. The arbiter's pending choices are in
// memory, so its crash can cause a collision, which the invariants contain.
//
// # Unsupported hosts
//
// A mesh does not refuse a host whose release is too old, and keeps the record of one that was removed. A peer that
// lacks mesh.FeatureNameCheck does not announce all its networks, so it is refused only if it contradicts this host.
// Its subnets stay in use after its removal, unlike those of other hosts: see [Tracker.Retained].
//
// Never change the order of the candidates or the size of an assigned subnet: hosts must agree on them during an
// upgrade.
//
// # What the caller must do
//
//  1. Store the result of [Tracker.Assign] and reconcile, which announces the network and updates the Snapshot. Only
//     then allocate the container's address.
//  2. In each reconciliation, move the networks that are [Tracker.Yielding], and then publish the replicated.Registry,
//     which computes the next selection.
//  3. Enforce [Tracker.Refused] and [Tracker.Misplaced], and serve [MethodChoose] with [Tracker.HandleChoose].
package networks
