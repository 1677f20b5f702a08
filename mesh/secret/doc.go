// Package secret decides who may join a mesh. At first, that is any host with the mesh's secret, which a [Token] or a
// password conveys. To shut a host out, a member replaces the secret. It cannot wait for the others, which may be off
// or partitioned, so two members may do that concurrently, and the evicted host may do it too. Their results must
// merge into a secret that no evicted host has seen.
//
// The package does no I/O and has no lock. Package mesh stores and fetches keyrings.
//
// # Terms
//
//   - The original secret never changes. The mesh ID and the keys of sessions, gossip and tunnels derive from it, so
//     even an evicted host can complete a session's handshake. It is refused after that.
//   - To rotate is to create a random current secret, whose only use is to admit new hosts. Its number counts the
//     rotations. A host shows which secret it has by a proof in its record, which does not reveal the secret.
//   - A [Keyring] is one host's view: the current secret, the former ones, the members and the evictions. A listed
//     member is admitted without a proof, so a host that was off during a rotation can return and fetch the secret.
//   - An [Eviction] is a signed statement that a host is no member, whatever secret it has. Each one rotates the
//     secret. It is disputed if its author turns out to have been excluded at the time: it then spreads no further.
//   - A keyring is provisional while its host has the current secret only from a token, and so does not know the
//     members.
//   - Two secrets are concurrent, or rivals, if neither keyring lists the other's as a former one. The higher number
//     wins, and then the higher bytes.
//
// # An eviction meets a rotation
//
// The package's Example runs this story. "b2" is a secret that B has created, with the number 2.
//
//	   host A                                 host B, partitioned from A together with X
//	1  evicts X, and has a1
//	2                                         rotates twice, and has b2; X fetches b2, and lets Y join with it
//	3  fetches b2, which is higher ◄───────── the partition heals
//	   keeps a1, because B's keyring
//	   lacks the eviction
//	4  ─────────────────────────────────────► fetches a1, and learns of the eviction; drops Y, and creates b3,
//	                                          which replaces a1 and b2
//	5  fetches b3, and takes it ◄────────────
//
// If the higher secret simply won, the mesh would end with b2, and X could return under a new identity. Y may be such
// an identity, so it is dropped too: an honest host that joined there needs a new token. Without an eviction, two
// rivals need no third secret. The higher keyring lists the lower secret as a former one, the other host then takes
// it, and the members of both stay.
//
// # Invariants
//
//  1. An evicted host is refused even with the current secret ([Keyring.Admits]).
//  2. A merge never removes an eviction. Only [Keyring.Undo] does, on one host, and not if the eviction is final, which
//     means signed, undisputed, and by an author that is not evicted.
//  3. A merge takes a secret only from a keyring that has all of this host's undisputed evictions. A new eviction ends
//     this host's secret, unless that is provisional, or is also the other keyring's (Keyring.chooseSecret).
//  4. An eviction is not accepted from an author that is evicted here (Keyring.judgeEvictions). Nor is it from an
//     unknown author, if its keyring lacks one of this host's evictions. A keyring with such a rejected eviction gives
//     this host neither its secret nor its members, although its other evictions count. So if two hosts evict each
//     other, their followers keep separate secrets, and package mesh asks the operator to decide.
//  5. A [Secret] or a Token never prints its value. Only Bytes and the Encode methods reveal it.
//
// # What the caller must do
//
// Pass all known members to [Keyring.Evict], since it locks out the others. When a member's proof is for an unknown
// secret, fetch its keyring, call [Keyring.Reconcile], and store and advertise the result. Give a keyring only to a
// member, and neither give nor take a provisional one. A crash may lose a merge, which the next fetch repeats.
//
// A stored keyring may date from release 0.2.0, and then has unsigned evictions, which stay valid. A change must not
// alter how keys derive from a secret or a secret from a password, or how rivals rank. Nor may it append to a format,
// because the previous release refuses trailing bytes.
package secret
