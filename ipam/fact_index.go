package ipam

import "net/netip"

// factIndex holds the well-formed facts of one mesh, by kind.
type factIndex struct {
	creator            HostID
	wholeRange         netip.Prefix
	checkpointsAllowed bool // see LedgerConfig.AllowCheckpoints

	seedCount       int                          // number of seed hosts; 0: only the bootstrap host
	seedsNamed      bool                         // the bootstrap host names the seed hosts
	candidacyCounts map[HostID]uint32            // each host's highest FactCandidacy count; odd: it offers to vote
	votes           map[uint32]map[HostID][]Vote // by instance and voter
	forceFacts      map[uint32][]Fact            // FactForce, by instance
	baseCopies      baseCopies
	hasAcceptFact   map[Grant]bool
	progress        takeoverProgress
}

// indexFacts files each well-formed fact under its kind, except for the grants. It returns those separately, because
// whether they count depends on the other facts.
func indexFacts(cfg LedgerConfig, facts []Fact) (index *factIndex, offeredGrants []Grant) {
	index = &factIndex{
		creator:            cfg.Creator,
		wholeRange:         cfg.Range.Masked(),
		checkpointsAllowed: cfg.AllowCheckpoints,
		candidacyCounts:    map[HostID]uint32{},
		votes:              map[uint32]map[HostID][]Vote{},
		forceFacts:         map[uint32][]Fact{},
		baseCopies:         baseCopies{},
		hasAcceptFact:      map[Grant]bool{},
		progress: takeoverProgress{
			lastConfirmed:   map[HostID]uint32{},
			confirmedForced: map[confirmation]bool{},
			completed:       map[completion]bool{},
		},
	}

	for _, fact := range facts {
		if fact.check() != nil {
			continue
		}
		if fact.Kind == FactGrant {
			offeredGrants = append(offeredGrants, fact.Grant)
		} else {
			index.add(fact)
		}
	}
	return index, offeredGrants
}

// add files a fact other than a grant.
func (i *factIndex) add(fact Fact) {
	switch fact.Kind {
	case FactAccept:
		i.hasAcceptFact[fact.Grant] = true
	case FactInit:
		// Only the bootstrap host says how many hosts share the range at first, and whether it names them.
		if fact.By == i.creator {
			i.seedCount, i.seedsNamed = max(i.seedCount, int(fact.SeedCount)), i.seedsNamed || fact.Named
		}
	case FactCandidacy:
		// A host raises its count each time it offers to vote or withdraws, so the highest count is its latest word.
		i.candidacyCounts[fact.By] = max(i.candidacyCounts[fact.By], fact.Serial)
	case FactVote:
		if i.votes[fact.Vote.Instance] == nil {
			i.votes[fact.Vote.Instance] = map[HostID][]Vote{}
		}
		i.votes[fact.Vote.Instance][fact.By] = append(i.votes[fact.Vote.Instance][fact.By], fact.Vote)
	case FactTakeoverConfirmed:
		// A host confirms that it knows of the takeover whose ID is Serial. A forced takeover is confirmed
		// individually, whereas confirming a decided one confirms all earlier decided ones.
		if isForcedID(fact.Serial) {
			i.progress.confirmedForced[confirmation{fact.By, fact.Host, fact.Serial}] = true
		} else {
			i.progress.lastConfirmed[fact.By] = max(i.progress.lastConfirmed[fact.By], fact.Serial)
		}
	case FactTakeoverCompleted:
		// The new owner has accepted the dead host's space in the takeover whose ID is Serial.
		i.progress.completed[completion{fact.By, fact.Serial}] = true
	case FactBase:
		// A snapshot is stored in chunks, each with the digest of the whole. Each host's copy is kept separate.
		k := baseCopyKey{fact.By, fact.Chunk.Of}
		i.baseCopies[k] = append(i.baseCopies[k], fact.Chunk)
	case FactForce:
		// An operator has forced a takeover without a quorum, while this Paxos instance was undecided.
		i.forceFacts[fact.Vote.Instance] = append(i.forceFacts[fact.Vote.Instance], fact)
	}
}
