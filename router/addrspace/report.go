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
func (m *Manager) Report() *report.IPAM { return m.buildReport(m.currentRing()) }

// buildReport returns the data for `weft status ipam`. It takes both results of currentRing, because there is a status
// even if that has failed: ringErr means that this host does not know the mesh's range yet.
func (m *Manager) buildReport(ring *ringView, ringErr error) *report.IPAM {
	rep := &report.IPAM{}
	if subnet := m.DefaultSubnet(); subnet.IsValid() {
		rep.DefaultSubnet = subnet.String()
	}

	in := m.localStatus()
	rep.RangesToHandOver = in.blocksToHandOver
	if ringErr == nil {
		m.describeRing(rep, ring, in.activeAddrs)
	}

	switch {
	case m.opts.Off && !in.waiting: // such a host still claims static IPs, and has the usual states meanwhile
		rep.SetState(report.IPAMState{Code: report.IPAMOff, Message: "off (launched with an empty --ipalloc-range)"})
	case ringErr != nil:
		state := awaitingBootstrap
		if stale := in.staleBlockage; stale != (blockage{}) {
			state.Message, state.Hint = state.Message+" - "+stale.reason, stale.hint
		}
		rep.SetState(state)
	default:
		ownership := ring.ownership()
		in.hasSpace = len(ownership.Owned(m.self())) > 0 && ring.hasUsableSpace()
		in.otherReachable = slices.ContainsFunc(ownership.Donors(m.self(), ownership.Whole()), ring.reachable)
		in.ownersBlockage = m.ownersBlockage(ring, in.awaitedSubnets)
		rep.SetState(in.ipamState(ring, m.opts.Init))
	}
	return rep
}

// localStatus returns the inputs to the status that mu guards. They are copied in one step, to be consistent.
func (m *Manager) localStatus() (in statusInputs) {
	m.mu.Lock()
	defer m.mu.Unlock()

	in.waiting, in.priming = m.demand.allocCalls > 0, m.demand.primeCalls > 0
	in.staleBlockage = m.freshness.allocationBlockage(m.refreshStalenessLocked())
	in.adoptionErr = m.adoptionErr
	in.blocksToHandOver = m.blocksToHandOver
	in.awaitedSubnets = slices.Clone(m.demand.subnets)
	if m.alloc != nil {
		if in.waiting {
			in.keptFor = m.alloc.SubnetsWithLastFree()
		}
		in.activeAddrs = len(m.alloc.All())
	}
	return in
}

// describeRing fills in the parts of rep that describe the whole mesh. activeAddrs is the number of addresses that this
// host has allocated.
func (m *Manager) describeRing(rep *report.IPAM, ring *ringView, activeAddrs int) {
	rep.Range = ring.ownership().Whole().String()
	rep.Checkpoint = m.checkpointInstance.Load()
	for _, o := range ring.Ledger.Voters() { // the API calls them electors
		rep.Electors = append(rep.Electors, ring.label(o))
	}
	rep.ReachableElectors = len(ring.reachableVoters())

	for _, share := range ring.ownership().Shares() {
		owner := report.Owner{
			ID:        peer.ID(share.Owner).String(),
			Nickname:  ring.hostByID(share.Owner).Record.Nickname,
			IPs:       share.Addresses,
			Percent:   100 * share.Fraction,
			Active:    -1, // unknown for other hosts
			Reachable: ring.reachable(share.Owner),
		}
		if share.Owner == m.self() {
			owner.Active = activeAddrs
		}
		rep.Owners = append(rep.Owners, owner)
	}
	slices.SortFunc(rep.Owners, compareOwners)

	for _, c := range ring.Ledger.Conflicts() {
		rep.Conflicts = append(rep.Conflicts, conflictText(c, ring.label))
	}
	rep.Takeovers = ring.unusualTakeovers()
	rep.Limits = ring.meshLimits()
}

// compareOwners puts this host first, because only its active addresses are known, and the others by name.
func compareOwners(a, b report.Owner) int {
	return cmp.Or(-cmp.Compare(a.Active, b.Active), cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.ID, b.ID))
}

var awaitingBootstrap = report.IPAMState{Code: report.IPAMAwaitingBootstrap, Message: "awaiting the bootstrap host"}

// ipamState returns the IPAM line of `weft status`: whether this host can allocate addresses, or what it is waiting
// for. Scripts match the first words of these messages.
func (in statusInputs) ipamState(ring *ringView, init Init) (state report.IPAMState) {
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
		return awaitingSeeds(ring.State, init)
	case !seeded && seedCount > 0:
		return in.awaitingConsensus(ring, seedCount)
	case !seeded:
		return awaitingBootstrap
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

// awaitingSeeds returns the state of a new mesh that waits for the hosts that --ipalloc-init seed=… has named. Only the
// bootstrap host knows the names, so only it can say which are missing.
func awaitingSeeds(st *mesh.State, init Init) (state report.IPAMState) {
	state.Code, state.Message = report.IPAMAwaitingSeeds, "awaiting the seed hosts"
	_, missing := init.resolveSeeds(st)
	switch {
	case st.Genesis.Creator != st.Self:
		state.Message += " named by " + hostLabel(st, ipam.HostID(st.Genesis.Creator))
	case init.seedNames == nil: // its state was lost
		state.Hint = "name them: weft set --ipalloc-init seed=HOST,…"
	case len(missing) > 0:
		state.Message += ": " + strings.Join(missing, ", ")
	}
	return state
}

// awaitingConsensus returns the state of a new mesh with --ipalloc-init consensus=seedCount. Dividing its range takes
// two majorities: one of seedCount must be candidates, which are reachable hosts that offer to vote, and one of the
// present voters must admit them. At first, the only voter is the bootstrap host, which started the mesh.
func (in statusInputs) awaitingConsensus(ring *ringView, seedCount int) (state report.IPAMState) {
	candidates, needed := 0, seedCount/2+1
	for _, h := range ring.State.Hosts {
		if o := ledgerID(h); ring.reachable(o) && ring.Ledger.IsCandidate(o) {
			candidates++
		}
	}

	state.Code = report.IPAMAwaitingConsensus
	state.Message = fmt.Sprintf("awaiting consensus (quorum: %d, known: %d)", needed, candidates)
	switch {
	case !ring.hasQuorum(): // of the present voters
		away := slices.DeleteFunc(ring.Ledger.Voters(), ring.reachable) // Voters returns a copy
		state.Message += fmt.Sprintf(" - %s started it and is unreachable", ring.labels(away))
		state.Hint = "'rmpeer --force' if it is dead"
	case candidates >= needed && candidates < seedCount && !in.waiting && !in.priming:
		// There are enough candidates, but the mesh waits for the rest as long as no address is needed.
		state.Message += fmt.Sprintf(" - starts with %d hosts, or as soon as an address is requested", seedCount)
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
	awaitedSubnets           []netip.Prefix // where the calls wait
	activeAddrs              int            // the addresses that this host has allocated
	blocksToHandOver         int            // see Manager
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
