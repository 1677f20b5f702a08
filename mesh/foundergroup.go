package mesh

import (
	"context"
	"crypto/sha256"
	"slices"
	"sync"

	"weft/peer"
)

// If every host of a group names all the others, as is usual with Weave Net, none of them is the first
// on its own command line. The one with the lowest ID then creates the mesh, once all have confirmed
// that they name exactly this group and are in no mesh. A host is in one group only, and names no host
// outside it, so no other host can get its agreement under either rule.

// askGroupBody is the body of a callFounder request for a groupVote. Release 0.2.0 ignores it.
var askGroupBody = []byte{1}

// groupVote is a host's statement about its group.
type groupVote struct {
	group [sha256.Size]byte // over the sorted IDs; zero: not all are there, or the host is its own first
	able  bool              // it could create the mesh: it is no observer, and the range suits it
}

// encode is group 32 | able u8.
func (s groupVote) encode() []byte {
	if s.able {
		return append(s.group[:], 1)
	}
	return append(s.group[:], 0)
}

// checkAble decides once per start, so that all hosts of a group get the same answer.
func (fr *founder) checkAble() {
	if len(fr.o.Named) > 0 && fr.o.Found != nil && !fr.members.isFounded() {
		_, err := fr.o.Found()
		fr.able = err == nil
	}
}

// groupLocked returns the sorted IDs of this host and those that it names. It is nil while any target
// has not answered, since that may be in a mesh, and if this host is its own first.
func (fr *founder) groupLocked() []peer.ID {
	named := fr.namedLocked()
	if len(named) == 0 || named[0].id == fr.id || !fr.members.founding.IsZero() || fr.leaving {
		return nil
	}
	for _, t := range fr.dialler.targets {
		if t.state != TargetEstablished && t.state != TargetSelf {
			return nil
		}
	}

	ids := []peer.ID{fr.id}
	for _, h := range named {
		ids = append(ids, h.id)
	}
	slices.SortFunc(ids, peer.ID.Compare)
	return slices.Compact(ids)
}

func (fr *founder) groupVoteLocked() groupVote {
	s := groupVote{able: fr.able}
	if ids := fr.groupLocked(); ids != nil {
		h := sha256.New()
		for _, id := range ids {
			h.Write(id[:])
		}
		h.Sum(s.group[:0])
	}
	return s
}

// askGroup reports whether this host is to create the mesh for its group. If no host of the group is
// able to, the lowest tries anyway, which reports why it cannot.
func (fr *founder) askGroup(ctx context.Context) bool {
	fr.mu.Lock()
	ids := fr.groupLocked()
	own := fr.groupVoteLocked()
	fr.mu.Unlock()
	if ids == nil {
		return false
	}

	votes := make([]groupVote, len(ids))
	ask := func(i int) {
		if ids[i] == fr.id {
			votes[i] = own
		} else if b, err := fr.ask(ctx, ids[i], askGroupBody); err == nil && len(b) == sha256.Size+1 {
			votes[i] = groupVote{[sha256.Size]byte(b), b[sha256.Size] == 1}
		}
	}

	next := 0
	// Ask the hosts with lower IDs one at a time, because the first answer usually rules this host out.
	for ; ids[next] != fr.id; next++ {
		ask(next)
		if votes[next].able || votes[next].group != own.group {
			return false
		}
	}

	var wg sync.WaitGroup
	for i := next; i < len(ids); i++ {
		wg.Go(func() { ask(i) })
	}
	wg.Wait()
	if slices.ContainsFunc(votes, func(s groupVote) bool { return s.group != own.group }) {
		return false
	}

	fr.mu.Lock()
	defer fr.mu.Unlock()
	elected := ids[max(0, slices.IndexFunc(votes, func(s groupVote) bool { return s.able }))]
	// A session may have brought a Founding meanwhile.
	return elected == fr.id && fr.groupVoteLocked() == own
}
