// Package membership decides whether a launch creates a mesh, joins one or resumes as a member. It owns what the host
// stores for that: [TokenFile], [RecoveryFile], [KeyringFile] and the bucket "router" of the state file. It has no
// goroutines or locks, and only [UseInvitation] contacts another host.
//
// [Resolve] decides without writing anything. The router calls [Membership.Commit] once the host has passed its checks.
//
// # A lost state file
//
// The identity, the token file and the recovery file are outside the state file, so they survive its loss. A corrupt
// state file is set aside by package statefile, and then counts as lost too.
//
//  1. Resolve finds a token without mesh parameters, and sets Membership.Lost. Such a host never creates a mesh.
//  2. The host dials its former targets and the recent peers that the recovery file lists, unless the launch names
//     other hosts. If it knows no host at all, the launch fails, and asks for `weft launch --resume HOST`.
//  3. It joins as any host does. Its peers return its own oplog, and with that its address space. Package space uses
//     [Membership.LastGrant] to tell whether that copy is recent enough.
//  4. Package attach adopts the addresses of running containers, and reads the Docker networks and access rules from
//     their own files.
//  5. The router drops the targets that it has borrowed from the recovery file. Until it restarts, status lists what
//     peers cannot restore: see statefile.NotOnPeers.
package membership
