// Package networks owns the mesh's subnets. It makes a Docker network's name mean the same subnet on every host,
// assigns subnets to networks that have none, and tells all other components which subnets exist: see [Snapshot].
//
// # The rule
//
// An address that was allocated for one network is never connected to a network of another name. The firewall knows a
// network only by its subnet, and subnets are reused, so each host checks names itself (verdict.go). Networks with the
// same explicit subnet are one network, and an address that was requested by CIDR joins the network that has the
// subnet at that time. Two networks conflict if they have one subnet and different names, and weft assigned either.
//
//   - Each host selects one network for a subnet. Networks that conflict with it have no subnet on that host, so no
//     route, access rule or published port resolves to them.
//   - Each local address is recorded with its network. It is misplaced, and stays disconnected, if that network
//     conflicts with the selected one, if its Docker network has given up the subnet, or if it belongs to the default
//     network and lies in an assigned subnet.
//   - A host accepts a peer's addresses and names in an assigned subnet only while the peer announces the same name
//     for it: see [Tracker.Refused]. Earlier releases do not announce all, and are refused only if they disagree.
//     A subnet that the peer uses inside the assigned one is exempt, unless wider addresses may lie in it (nested.go).
//   - A Docker network without a connected container gives up an assigned subnet that another network uses, or that its
//     name no longer has, and its next container gets the current one: see [Tracker.Yielding]. That moves the networks
//     of a host that returns. It ignores other subnets of the same name while a member agrees with this host.
//   - The default network gets no address in a reserved or spare subnet, and hosts announce the subnets in which it has
//     one, which no network then takes.
//
// # How a network gets its subnet
//
// Compose creates its networks without --subnet. Docker reveals a network's name only after that, so package attach
// calls [Tracker.Assign] (assign.go) when the first container on this host asks for an address:
//
//  1. If a member announces the name, even a dead one, the network takes that subnet.
//  2. Otherwise it takes the subnet that is reserved for the name, if reachable hosts own enough of it.
//  3. Otherwise it asks the arbiter (arbiter.go), which is the largest owner that is alive. The arbiter reuses a spare
//     subnet or applies step 4, and remembers its choice until the network is announced.
//  4. Without an answer, or beside an earlier release, it takes the first free candidate, in an order that
//     depends only on the name. Hosts that create the same network concurrently therefore still agree.
//
// attach stores the result and reconciles, which announces the network and updates the Snapshot. So the allocator knows
// the subnet before the container gets its address. Hosts that disagree, for example after a partition, keep their
// subnets while their containers run, and [Tracker.Conflicts] reports them.
//
// # While a host is dead
//
// A dead host keeps its part of the range until `weft rmpeer`, and only an owner can grant addresses. So step 4 prefers
// a candidate that reachable hosts own for the most part, and that the default subnet can spare (available.go). Failure
// detection takes seconds, so Assign also probes the main owner, and chooses again without it if it does not respond.
// If no candidate qualifies, the network takes one of the dead host's, and its containers wait for that host.
//
// Networks that exist already keep allocating from the reserves that other hosts hold in them: see Ring.Keepers in
// package ipam.
//
// # Removed networks
//
// A network keeps its subnet when it is removed from all hosts and created again, as by `docker compose down` and
// `up`. Each host stores a history of the networks that it has seen, and applies three rules:
//
//   - A host that has an address in a network's subnet, such as a WireGuard client's, announces the network too, until
//     another network has that name or subnet.
//   - The subnets of the most recently removed networks are reserved for their names, unless no other is free.
//   - Older ones are spare. Hosts never return their grants and reserves, so reusing those subnets keeps the ring from
//     growing. There are few of them, so hosts that chose among them independently would collide: hence the arbiter.
//
// Each subnet that was ever used adds about nine allowed IPs on every host, and one more for each host beyond three
// that had its network. With reuse, the mesh uses at most 64 subnets more than were ever in use at the same time. The
// exceptions are each distinct --subnet, the unused subnets taken while the arbiter does not answer, and spare subnets
// that are not reusable (arbiter.go), as happens once about 30 hosts have had grants in one.
//
// The networks of a removed host count as removed, unless it lacks mesh.FeatureNameCheck: see [Tracker.Retained].
//
// [Registry] is pure. [Tracker] connects it to the oplog and the state file, and starts no goroutine.
package networks
