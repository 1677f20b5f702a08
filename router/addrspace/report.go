package addrspace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/api/report"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// Report returns the data for `weft status ipam`.
func (sp *Manager) Report() *report.IPAM { return sp.buildReport(sp.currentRing()) }

// buildReport returns the data for `weft status ipam`. It takes both results of currentRing, because there is a status
// even if that has failed: ringErr means that this host does not know the mesh's range yet.
func (sp *Manager) buildReport(ring *ringView, ringErr error) *report.IPAM {
	rep := &report.IPAM{DefaultSubnet: sp.DefaultSubnet().String()}
	if !sp.DefaultSubnet().IsValid() {
		rep.DefaultSubnet = ""
	}

	// Copy all that mu guards in one step, so that the values are consistent.
	sp.mu.Lock()
	waiting, priming := sp.demand.allocCalls > 0, sp.demand.primeCalls > 0 // for an address; in `weft prime`
	stale := sp.freshness.allocationBlockage(sp.refreshStalenessLocked())
	adoptionErr := sp.adoptionErr // why the addresses of running containers are unknown
	rep.RangesToHandOver = sp.blocksToHandOver
	awaitedSubnets := slices.Clone(sp.demand.subnets)
	activeAddrs := 0
	var lastFreeIn []netip.Prefix // the smaller subnets for which this host's only free addresses are kept
	if sp.alloc != nil {
		if waiting {
			lastFreeIn = sp.alloc.SubnetsWithLastFree()
		}
		activeAddrs = len(sp.alloc.All())
	}
	sp.mu.Unlock()

	// A host without a range still claims static IPs, and shows the usual status while such a claim waits.
	off := sp.opts.Off && !waiting
	if off {
		rep.SetState(report.IPAMState{Code: report.IPAMOff, Message: "off (launched with an empty --ipalloc-range)"})
	}
	if ringErr != nil {
		if !off {
			state := awaitingBootstrap
			if stale != (blockage{}) {
				state.Message, state.Hint = state.Message+" - "+stale.reason, stale.hint
			}
			rep.SetState(state)
		}
		return rep
	}

	st, ownership := ring.State, ring.ownership()
	rep.Range = ownership.Whole().String()
	rep.Checkpoint = sp.checkpointInstance.Load()
	for _, o := range ring.Ledger.Voters() { // the API calls them electors
		rep.Electors = append(rep.Electors, hostLabel(st, o))
	}
	rep.ReachableElectors = len(ring.reachableVoters())

	// List the owners. Only this host's number of active addresses is known, and -1 stands for the others'.
	hasSpace, otherReachable := false, false
	for _, share := range ownership.Shares() {
		host, _ := st.Host(peer.ID(share.Owner))
		owner := report.Owner{
			ID:        peer.ID(share.Owner).String(),
			Nickname:  host.Record.Nickname,
			IPs:       share.Addresses,
			Percent:   100 * share.Fraction,
			Active:    -1,
			Reachable: ring.reachable(share.Owner),
		}
		if peer.ID(share.Owner) == sp.opts.ID {
			owner.Active, hasSpace = activeAddrs, len(ring.Ledger.Usable()) > 0
		} else {
			otherReachable = otherReachable || owner.Reachable
		}
		rep.Owners = append(rep.Owners, owner)
	}
	slices.SortFunc(rep.Owners, compareOwners)

	if !off {
		inputs := statusInputs{
			waiting:        waiting,
			priming:        priming,
			staleBlockage:  stale,
			adoptionErr:    adoptionErr,
			hasSpace:       hasSpace,
			otherReachable: otherReachable,
			keptFor:        lastFreeIn,
			ownersBlockage: sp.ownersBlockage(ring, awaitedSubnets),
		}
		rep.SetState(inputs.ipamState(ring, sp.opts.Init))
	}

	for _, c := range ring.Ledger.Conflicts() {
		rep.Conflicts = append(rep.Conflicts, conflictText(c, ring.label))
	}
	rep.Takeovers = ring.unusualTakeovers()
	rep.Limits = ring.meshLimits()
	return rep
}

// compareOwners puts this host first, because only its active addresses are known, and the others by name.
func compareOwners(a, b report.Owner) int {
	return cmp.Or(-cmp.Compare(a.Active, b.Active), cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.ID, b.ID))
}

var awaitingBootstrap = report.IPAMState{Code: report.IPAMAwaitingBootstrap, Message: "awaiting the bootstrap host"}

// ipamState returns the IPAM line of `weft status`: whether this host can allocate addresses, or what it is waiting
// for. Scripts match the first words of these messages.
func (in statusInputs) ipamState(ring *ringView, init Init) (state report.IPAMState) {
	st := ring.State
	// The ring is seeded once the range has its first owners. With --ipalloc-init, those are seedCount hosts, which the
	// bootstrap host has either named, or left to the voters.
	seeded := ring.ownership().Seeded()
	seedCount, seedsNamed := ring.Ledger.SeedConfig()

	// The first case that applies is the most basic obstacle: local ones, then an unseeded ring, then a lack of space.
	// in.waiting means that a container waits for an address, and in.priming that `weft prime` is waiting.
	switch {
	case in.adoptionErr != nil: // the addresses of running containers are unknown
		why := report.ErrorNotice(report.NoticeIPAMBlocked, "waiting: ", in.adoptionErr)
		state.Code, state.Message, state.Hint = report.IPAMUnknownContainers, why.Message, why.Hint
	case in.staleBlockage != blockage{}:
		state.Code = report.IPAMAwaitingPeer
		state.Message = "waiting to hear from another host, because this host's state may be stale - " +
			in.staleBlockage.reason
		state.Hint = in.staleBlockage.hint
	case !seeded && seedsNamed:
		state.Code, state.Message = report.IPAMAwaitingSeeds, "awaiting the seed hosts"
		// Only the bootstrap host knows the names, so only it can say which are missing.
		switch _, missing := init.resolveSeeds(st); {
		case st.Genesis.Creator != st.Self:
			state.Message += " named by " + hostLabel(st, ipam.HostID(st.Genesis.Creator))
		case init.seedNames == nil: // its state was lost
			state.Hint = "name them: weft set --ipalloc-init seed=HOST,…"
		case len(missing) > 0:
			state.Message += ": " + strings.Join(missing, ", ")
		}
	case !seeded && seedCount > 0:
		// Seeding needs a majority of seedCount as candidates: hosts that are reachable and offer to vote.
		candidates := 0
		for _, h := range st.Hosts {
			if o := ledgerID(h); ring.reachable(o) && ring.Ledger.IsCandidate(o) {
				candidates++
			}
		}

		state.Code = report.IPAMAwaitingConsensus
		state.Message = fmt.Sprintf("awaiting consensus (quorum: %d, known: %d)", seedCount/2+1, candidates)
		if !ring.hasQuorum() {
			// Candidates become voters only by a decision of the present voters, at first just the bootstrap host. Too
			// few of those are reachable.
			away := slices.DeleteFunc(ring.Ledger.Voters(), ring.reachable)
			state.Message += fmt.Sprintf(" - %s started it and is unreachable", ring.labels(away))
			state.Hint = "'rmpeer --force' if it is dead"
		} else if candidates > seedCount/2 && candidates < seedCount && !in.waiting && !in.priming {
			// There are enough candidates, but the mesh waits for the rest as long as no address is needed.
			state.Message += fmt.Sprintf(" - starts with %d hosts, or as soon as an address is requested", seedCount)
		}
	case !seeded:
		state = awaitingBootstrap
	case in.waiting && !in.hasSpace && !in.otherReachable:
		state.Code, state.Message = report.IPAMOwnersUnreachable, "all IP ranges owned by unreachable peers"
		state.Hint = "use 'rmpeer' if they are dead"
		in.ownersBlockage.addTo(&state)
	case in.waiting:
		state.Code, state.Message = report.IPAMExhausted, "waiting for IP(s) to become available"
		if len(in.keptFor) > 0 { // there are free addresses, but only for containers in these subnets
			state.Message += " - this host's remaining addresses are reserved for the subnets " + prefixList(in.keptFor)
		}
		in.ownersBlockage.addTo(&state)
	case !in.hasSpace && init.Observer && !in.priming: // an observer requests addresses only on demand
		state.Code, state.Message = report.IPAMIdle, "idle"
	case !in.hasSpace: // it is requesting its first addresses
		state.Code, state.Message = report.IPAMPriming, "priming"
	default:
		state.Code, state.Message = report.IPAMReady, "ready"
	}
	return state
}

// maxPrefixesShown is how many prefixes one message names. A host can own thousands.
const maxPrefixesShown = 32

func prefixList(ps []netip.Prefix) string {
	list := strings.Trim(fmt.Sprint(ps[:min(len(ps), maxPrefixesShown)]), "[]")
	if len(ps) > maxPrefixesShown {
		list += fmt.Sprintf(" and %d more", len(ps)-maxPrefixesShown)
	}
	return list
}

// unusualTakeovers describes forced and overruled takeovers. They stay in the oplog permanently, so they are not
// notices; addresses that local containers have lost are (see lostAddrText).
func (v *ringView) unusualTakeovers() (out []string) {
	st := v.State
	for _, t := range v.Ledger.Overruled() {
		how := "by force, which was overruled in whole or in part: other hosts have taken over from it meanwhile"
		if !t.Forced {
			how = "by a decision that was reverted: it excluded hosts that were removed by force, " +
				"and one of them has reappeared"
		}
		out = append(out, fmt.Sprintf(
			"this host took over from %s %s; `weft status` lists the workloads that have lost an address",
			hostLabel(st, t.From), how))
	}

	for _, t := range v.Ledger.Takeovers() {
		if t.Forced {
			out = append(out, fmt.Sprintf("%s took over from %s by force, without a majority",
				hostLabel(st, t.To), hostLabel(st, t.From)))
		}
	}
	return out
}

// TakenBy returns the display name of the host that is taking or has taken over from id, unless id has returned
// since. It returns "" if there is none. l is nil while the range is unknown.
func TakenBy(st *mesh.State, l *ipam.Ledger, id peer.ID) string {
	if l == nil || l.CanTakeOver(ipam.HostID(id)) {
		return ""
	}
	t, _ := l.LastTakeover(ipam.HostID(id))
	return hostLabel(st, t.To)
}

// statusInputs holds the inputs to the IPAM status other than the ring.
type statusInputs struct {
	waiting, priming         bool           // calls wait for an address, or in Prime
	staleBlockage            blockage       // see freshness.allocationBlockage
	adoptionErr              error          // see Manager
	hasSpace, otherReachable bool           // this host has usable space; a reachable peer has space
	keptFor                  []netip.Prefix // the subnets in use that have its only free addresses
	ownersBlockage           blockage       // the unreachable owners that the calls wait for
}

// conflictText describes a range that two hosts both claim, and how to resolve it.
func conflictText(c ipam.Conflict, show func(ipam.HostID) string) string {
	if c.From.IsZero() {
		return fmt.Sprintf("%v was seeded twice, by %s and by %s; %s takes precedence: "+
			"run `weft reset --force` on %s and relaunch it", c.Prefix, show(c.A), show(c.B), show(c.A), show(c.B))
	}
	return fmt.Sprintf("%s has granted %v both to %s, which owns it, and to %s, "+
		"which must reattach its containers in that range: was an old state file restored?",
		show(c.From), c.Prefix, show(c.A), show(c.B))
}
