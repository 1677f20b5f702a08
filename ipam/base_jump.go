package ipam

import (
	"cmp"
	"slices"
)

// baseJump is a base from which a host can continue without the earlier facts. A majority of the voters that it lists
// has accepted it at one ballot. Anyone can list any voters, so it counts only if it is endorsed: accepted also by a
// majority of a voter set that is known to be genuine. A checkpoint needs no endorsement.
type baseJump struct {
	instanceResult
	instance  uint32
	acceptors []HostID // who has accepted it at that ballot
	endorsed  bool
}

// findBaseJumps finds the points at which a replay of the voters' decisions can resume when earlier votes have been
// dropped from the oplogs. Such a jump is a [Base], a snapshot of who owns what, that a majority has accepted at one
// ballot. votes holds all known votes, by instance of Paxos and voter. The result is sorted by instance.
//
// The majority is of the voters that the proposal itself lists. Whether those are genuine is left to markEndorsed.
func findBaseJumps(votes map[uint32]map[HostID][]Vote) (all []baseJump) {
	for instance, byVoter := range votes {
		// Group this instance's votes for bases by ballot and value.
		jumps := map[acceptance]*baseJump{}
		for voter, cast := range byVoter {
			for _, v := range cast {
				if v.Value.Op != OpBase {
					continue
				}

				key := v.acceptance()
				jump := jumps[key]
				if jump == nil {
					jump = &baseJump{
						instance: instance,
						voters:   v.Value.Hosts,
						value:    v.Value,
						ballot:   v.Accepted,
						viaJump:  true,
					}
					jumps[key] = jump
				}

				// A voter repeats its acceptance in later votes, and must count only once.
				if !slices.Contains(jump.acceptors, voter) {
					jump.acceptors = append(jump.acceptors, voter)
				}
			}
		}

		for _, j := range jumps {
			if j.acceptedByMajority(j.voters) {
				all = append(all, *j)
			}
		}
	}

	// Maps have no order, but all hosts must choose the same jump.
	slices.SortFunc(all, func(a, b baseJump) int {
		return cmp.Or(cmp.Compare(a.instance, b.instance), a.ballot.compare(b.ballot), a.value.compare(b.value))
	})
	return all
}

// acceptedByMajority reports whether a majority of a voter set has accepted the base.
func (j baseJump) acceptedByMajority(voters []HostID) bool {
	return MajorityOf(voters, func(h HostID) bool { return slices.Contains(j.acceptors, h) })
}

// markEndorsed marks the bases that a majority of voters has accepted. The voters that such a base lists are then
// genuine too, so it repeats that with them for the later bases. jumps must be sorted by instance.
func markEndorsed(jumps []baseJump, voters []HostID) {
	for i := range jumps {
		if j := &jumps[i]; !j.endorsed && j.acceptedByMajority(voters) {
			j.endorsed = true
			// This loop already checks the same voter set.
			if !slices.Equal(j.voters, voters) {
				markEndorsed(jumps[i+1:], j.voters)
			}
		}
	}
}

// jumpFrom returns where to continue from the instance from, whose decision is unknown: the last endorsed base whose
// chunks are all present. Votes of the intervening instances may be gone, but the base must include all known decided
// takeovers. If there is no such base, jumpFrom returns the first endorsed one up to the instance limit, with nil
// content. It records the instances that it jumps to or through in d.instances.
func (d *decisions) jumpFrom(from, limit uint32, jumps []baseJump) (*baseJump, *Base) {
	jumps = slices.DeleteFunc(slices.Clone(jumps), func(j baseJump) bool { return j.instance < from || !j.endorsed })
	for n, to := range slices.Backward(jumps) {
		if base := d.findBase(to.instance, to.value); base != nil && base.includesTakeovers(d.decidedTakeovers) {
			// The bases on the way form the chain of endorsements, so their votes are part of the proof.
			for _, j := range jumps[:n+1] {
				d.instances[j.instance] = j.instanceResult
			}
			return &to, base
		}
	}

	if len(jumps) == 0 || jumps[0].instance > limit {
		return nil, nil
	}
	d.instances[jumps[0].instance] = jumps[0].instanceResult
	return &jumps[0], nil
}

// MajorityOf reports whether more than half of hosts satisfy the predicate.
func MajorityOf(hosts []HostID, is func(HostID) bool) bool {
	n := 0
	for _, h := range hosts {
		if is(h) {
			n++
		}
	}
	return n > len(hosts)/2
}
