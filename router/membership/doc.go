// Package membership decides whether a launch creates a mesh, joins one or resumes as a member. The same `weft launch`
// can mean any of these, and the worst mistake is silent: a host that creates a second mesh allocates addresses that
// are in use in the first. So the decision rests on what earlier launches have stored, even if some of that is lost.
//
// The package has no goroutines or locks, and only [UseInvitation] contacts another host.
//
// # Terms
//
//   - The Genesis holds the parameters of a mesh; see mesh.Genesis. A host that has it has created or joined one.
//   - A target is an address to dial. It comes from the arguments, a token or `weft connect`.
//   - The named hosts are the targets in the arguments. If none of them is in a mesh, package mesh elects one to create
//     it. Resolve itself creates a mesh only if there is no target at all.
//
// # What is on disk
//
// The bucket "router" of the state file has the Genesis and the targets. Three files are outside the state file, and
// so survive its loss: [TokenFile] has the original secret, [KeyringFile] the rotations and evictions, and
// [RecoveryFile] the addresses of some peers. A corrupt state file is set aside by package statefile, and then counts
// as lost too. situation.go tells from these what a host is:
//
//	           Commit, with targets            SaveGenesis           the state file is lost
//	newcomer ───────────────────────► joining ─────────────► member ────────────────────────► lost
//	no token                          token,                 token, ◄──────────────────────── token,
//	   │                              targets                Genesis      SaveGenesis       recovery file
//	   │         Commit, without targets                       ▲
//	   └───────────────────────────────────────────────────────┘
//
// # A host loses its state file
//
//  1. The router starts, with --resume or without arguments. [Resolve] finds a token but no Genesis, and
//     192.0.2.1:6783 in the recovery file. It sets Membership.Lost, and borrows that address as a target. If it knew no
//     host at all, the launch would fail, and ask for `weft launch --resume HOST`.
//  2. The host joins as any host does. Its peers return its own oplog, and with that its address space. Package
//     addrspace uses [Membership.LastGrant] to tell whether that copy is recent enough.
//  3. Package attach adopts the addresses of running containers, and reads the Docker networks and access rules from
//     their own files.
//  4. The router drops the borrowed target. Until it restarts, status lists what peers cannot restore: see
//     advice.StateLoss.
//
// # Invariants
//
//  1. Resolve writes nothing, so a launch that it refuses changes no membership.
//  2. No launch moves a member to another mesh or range (Membership.resume). Only `weft reset` does, or [Abandon] on a
//     host that has always been alone. A host that is joining or lost may be given another secret.
//  3. A lost host neither creates a mesh nor takes part in electing a host that does (Membership.chooseAction,
//     bootstrapPeers). Without a recovery file, it counts as joining once a launch has stored targets, so a later
//     launch with a peer list may take part in an election.
//  4. [Membership.Commit] writes the token last. After a crash before that, the host is still a newcomer, and whatever
//     the state file says of a mesh is ignored (loadSavedState). In the other order, a host that creates a mesh would
//     be left waiting to join it. A member that loses its token file is a newcomer too. It may join a mesh, or elect
//     a host to create one, as in docs/replace-mesh.md. But a launch without targets fails while the recovery file
//     shows that the host knows other members.
//  5. The list of targets is stored even if it is empty, because its absence is what shows a lost state file.
//
// # What the caller must do
//
// Call UseInvitation and then Resolve. If the host is a newcomer, call mesh.ClearMembership. Call Commit once the host
// has passed its checks, and before any peer can learn of it. Call [SaveGenesis] when it has joined, and keep the
// recovery file current with [WriteRecovery], except while the state may be stale.
package membership
