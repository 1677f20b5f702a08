// Package oplog implements the signed operation logs that a mesh replicates: one per host, written only by
// that host. It does no I/O and reads no clock; package mesh transfers and stores the entries.
//
// Replica is this host's copy of all oplogs, and OwnLog is the one it writes. Recovery restores entries that
// this host wrote and then lost. Digest and Missing compute what a peer lacks, and Request bounds what it may
// send in return.
//
// Each router start opens a new epoch, which begins with a snapshot of the host's state; the epoch header
// gives the snapshot's length. The highest epoch with a complete snapshot takes effect, and older epochs are
// deleted. Entries apply up to the first gap.
//
// A grant is an entry by which its author gives address space to a host. An epoch must contain every grant of the older
// epochs, because other hosts own address space through those grants. An epoch that lacks one is blocked: its author
// lost data, for example by restoring a backup. Peers send the author the missing entries, and it opens a new epoch
// that includes them (recovery.go). Until then, the grants of both epochs apply. An author may drop obsolete grants, in
// which case the new epoch lists the epochs it has compacted (compaction.go).
//
// A host that is reset signs a departure entry. A day later, its peers delete its oplog and keep only that
// entry as a tombstone (tombstone.go). The caller may have that done sooner, and may delete the oplog of a host that
// has vanished without a departure (forget.go).
package oplog
