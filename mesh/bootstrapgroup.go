package mesh

import (
	"context"
	"crypto/sha256"
	"slices"
	"sync"

	"weft/internal/bools"
	"weft/peer"
)

// If every host of a group names all the others, as is usual with Weave Net, none of them is the first
// on its own command line. The one with the lowest ID then creates the mesh, once all have confirmed
// that they name exactly this group and are in no mesh. A host is in one group only, and names no host
// outside it, so no other host can get its agreement under either rule.

// groupVoteRequest is the body of a callCreator request for a groupVote.
var groupVoteRequest = []byte{1}

// groupVote is a host's statement about its group, which consists of itself and the hosts that it names.
type groupVote struct {
	groupHash [sha256.Size]byte // over the sorted IDs; zero if groupIDsLocked returns nil
	canCreate bool              // it could create the mesh: it is no observer, and the range suits it
}

// encode is group 32 | able u8.
func (v groupVote) encode() []byte { return append(v.groupHash[:], byte(bools.Int(v.canCreate))) }

// checkCanCreate decides once per start whether this host could create the mesh, so that all hosts of a group get the
// same answer.
func (bs *bootstrapper) checkCanCreate() {
	if len(bs.opts.BootstrapPeers) > 0 && bs.opts.NewGenesis != nil && !bs.members.isFounded() {
		_, err := bs.opts.NewGenesis()
		bs.canCreate = err == nil
	}
}

// groupIDsLocked returns the sorted IDs of this host and those that it names. It is nil while any target
// has not answered, since that may be in a mesh, and if this host is its own first.
func (bs *bootstrapper) groupIDsLocked() []peer.ID {
	named := bs.namedHostsLocked()
	if len(named) == 0 || named[0].id == bs.id || !bs.members.genesis.IsZero() || bs.leaving {
		return nil
	}
	for _, t := range bs.dialler.targets {
		if t.state != TargetEstablished && t.state != TargetSelf {
			return nil
		}
	}

	ids := []peer.ID{bs.id}
	for _, h := range named {
		ids = append(ids, h.id)
	}
	slices.SortFunc(ids, peer.ID.Compare)
	return slices.Compact(ids)
}

func (bs *bootstrapper) groupVoteLocked() groupVote {
	s := groupVote{canCreate: bs.canCreate}
	if ids := bs.groupIDsLocked(); ids != nil {
		h := sha256.New()
		for _, id := range ids {
			h.Write(id[:])
		}
		h.Sum(s.groupHash[:0])
	}
	return s
}

// pollGroup reports whether this host is to create the mesh for its group. A group is a set of hosts that were each
// launched with all the others as peers.
//
// Each host's vote has a hash of the group as it sees it, and says whether the host could create the mesh. If all
// hashes agree, the lowest ID that could is elected. If none could, the lowest tries anyway, so that it reports why it
// cannot.
func (bs *bootstrapper) pollGroup(ctx context.Context) bool {
	bs.mu.Lock()
	ids := bs.groupIDsLocked()
	ownVote := bs.groupVoteLocked()
	bs.mu.Unlock()
	// There is no group while a listed host has not answered, for example. Otherwise ids is sorted, and includes this
	// host.
	if ids == nil {
		return false
	}

	// A host that does not answer keeps the zero vote, which matches no group.
	votes := make([]groupVote, len(ids))
	fetchVote := func(i int) {
		if ids[i] == bs.id {
			votes[i] = ownVote
		} else if b, err := bs.queryCreator(ctx, ids[i], groupVoteRequest); err == nil && len(b) == sha256.Size+1 {
			// This reverses groupVote.encode.
			votes[i] = groupVote{[sha256.Size]byte(b), b[sha256.Size] == 1}
		}
	}

	selfIndex := slices.Index(ids, bs.id)
	// Ask the hosts with lower IDs one at a time, because the first answer usually rules this host out.
	for i := range selfIndex {
		fetchVote(i)
		if votes[i].canCreate || votes[i].groupHash != ownVote.groupHash {
			return false
		}
	}

	// No host with a lower ID can create the mesh. This host and the remaining ones must now all name the same group.
	var wg sync.WaitGroup
	for i := selfIndex; i < len(ids); i++ {
		wg.Go(func() { fetchVote(i) })
	}
	wg.Wait()
	if slices.ContainsFunc(votes, func(s groupVote) bool { return s.groupHash != ownVote.groupHash }) {
		return false
	}

	bs.mu.Lock()
	defer bs.mu.Unlock()
	// The creator is the first host that can create the mesh. If there is none, max turns the -1 into the first of all.
	elected := ids[max(0, slices.IndexFunc(votes, func(s groupVote) bool { return s.canCreate }))]
	// This host's own vote may have changed during the poll, for example because it has joined a mesh.
	return elected == bs.id && bs.groupVoteLocked() == ownVote
}
