package ipam

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

const (
	// threeVoters continues in instance 2.
	threeVoters = dividedRange + "offer A 1; offer B 1; offer C 1; decide A 1 add BC; "
	// cTakenOver continues in instance 2. The takeover has the ID 3, and so the version 24576.
	cTakenOver = dividedRange + "decide A 1 take CA; accept 10.0.0.192/26 v24576 C A; complete A 3; "
)

// Only a majority of an instance's voters, or force, closes it. The mesh is never left without a voter.
func TestDecisionsChangeTheVoters(t *testing.T) {
	for name, tc := range map[string]struct {
		script, voters string
		instance       uint32
		takeovers      string
	}{
		"no decision":                {"", "A", 1, ""},
		"added in any order":         {"decide A 1 add CB", "ABC", 2, ""},
		"added again":                {"decide A 1 add AB", "AB", 2, ""},
		"dropped":                    {threeVoters + "decide AB 2 drop AC", "B", 3, ""},
		"a minority":                 {threeVoters + "decide A 2 drop C", "ABC", 2, ""},
		"hosts without a vote":       {threeVoters + "decide ADE 2 drop C", "ABC", 2, ""},
		"after a gap":                {"decide A 2 add B", "A", 1, ""},
		"all dropped":                {threeVoters + "decide AB 2 drop A; decide BC 3 drop BC", "A", 4, ""},
		"taken over":                 {threeVoters + "decide AB 2 take CB", "AB", 3, "5:CB"},
		"the last voter taken over":  {"decide A 1 take AD", "D", 2, "3:AD"},
		"forced":                     {threeVoters + "force B 2 C", "AB", 3, "4:CB"},
		"forced twice":               {threeVoters + "force B 2 C; force A 2 C", "AB", 3, "4:CA"},
		"forced by different hosts":  {threeVoters + "force B 2 A; force A 2 C", "AB", 3, "4:AB 4:CA"},
		"two forced by one host":     {threeVoters + "force A 2 C; force A 2 B", "AC", 3, "4:BA 4:CA"},
		"forced and decided":         {threeVoters + "force C 2 A; decide AB 2 take CB", "AB", 3, "4:AC 5:CB"},
		"forced as far as it may be": {"force B 65 C", "A", 1, "130:CB"},
		"forced too far ahead":       {"force B 66 C", "A", 1, ""},
	} {
		l := scriptedLedger(t, "A", tc.script)
		expect(t, name+": voters", lettersOf(l.Voters()), tc.voters)
		expect(t, name+": instance", l.Instance(), tc.instance)
		expect(t, name+": takeovers", showTakeovers(l.Takeovers()), tc.takeovers)
	}
}

// A vote lists the voters, and must fit into an oplog entry.
func TestVotersAreLimited(t *testing.T) {
	add := Proposal{Op: OpAdd}
	for i := range MaxVoters {
		add.Hosts = append(add.Hosts, host(i+2))
	}
	l := newLedger(host(1), host(1), pfx("10.0.0.0/24"), acceptances("A", 1, add))
	expect(t, "voters", len(l.Voters()), MaxVoters)
}

// The range gets its first owners once, and only in the way that the bootstrap host has declared.
func TestRangeIsSeededOnce(t *testing.T) {
	for script, want := range map[string]string{
		"seed":                     "A",
		"init 2; seed":             "",
		"decide A 1 seed BC":       "",
		"init 2; decide A 1 add B": "",
		"init 2; decide A 1 seed BC; decide A 2 seed DE": "BC",
		"init 2; decide A 1 seed BC; base A":             "BC",
	} {
		expect(t, script, lettersOf(scriptedLedger(t, "A", script).Ring().ownersByShare(pfx("10.0.0.0/24"))), want)
	}

	for name, g := range map[string]string{"another host's": "10.0.0.0/24 v1 - B", "a partial": "10.0.0.0/25 v1 - A"} {
		seed := grant(t, g)
		l := newLedger(host(1), host(1), pfx("10.0.0.0/24"), []Fact{{By: seed.To, Kind: FactGrant, Grant: seed}})
		expect(t, name+" seed counts", l.Ring().Seeded(), false)
	}
}

// Each voter judges a proposal by what it sees itself, so a faulty proposer cannot get its way alone.
func TestVoterJudgesProposals(t *testing.T) {
	const unseeded = "init 3; decide A 1 add BC; "
	for name, tc := range map[string]struct {
		script, dead, reset, by, value string
		want                           bool
	}{
		"seed by a majority":       {script: unseeded, value: "seed AB", want: true},
		"seed by a minority":       {script: unseeded, value: "seed A"},
		"seed by half":             {script: "init 4; decide A 1 add BC", value: "seed AB"},
		"seed with a stranger":     {script: unseeded, value: "seed AD"},
		"second seed":              {script: unseeded + "decide AB 2 seed AB", value: "seed AB"},
		"seed that is not due":     {script: dividedRange, value: "seed A"},
		"named seed":               {script: "init 2 named", by: "A", value: "seed CD", want: true},
		"seed named by another":    {script: "init 2 named", by: "B", value: "seed CD"},
		"second named seed":        {script: "init 2 named; decide A 1 seed CD", by: "A", value: "seed CD"},
		"candidate":                {script: "offer B 1", value: "add B", want: true},
		"candidate and bystander":  {script: "offer B 1", value: "add BC"},
		"withdrawn candidate":      {script: "offer B 2; offer B 1", value: "add B"},
		"unknown candidate":        {script: "offer F 1", value: "add F"},
		"reset candidate":          {script: "offer B 1", reset: "B", value: "add B"},
		"resignation":              {script: threeVoters, by: "B", value: "drop B", want: true},
		"resignation for two":      {script: threeVoters, by: "B", value: "drop BC"},
		"drop of a dead voter":     {script: threeVoters, dead: "C", value: "drop C"},
		"drop before any offer":    {script: "decide A 1 add C", value: "drop C"},
		"drop of a reset voter":    {script: threeVoters, reset: "C", value: "drop C", want: true},
		"drop of a leaving voter":  {script: threeVoters + "offer C 2", value: "drop C", want: true},
		"drop after force":         {script: threeVoters + "force B 1 C", dead: "C", value: "drop C", want: true},
		"drop of a live forced":    {script: threeVoters + "force B 1 C", value: "drop C"},
		"drop of a returned voter": {script: threeVoters + "force B 1 C; confirm C 2 C", dead: "C", value: "drop C"},
		"drop after a decision":    {script: cTakenOver + "decide A 2 add C", dead: "C", value: "drop C"},
		"takeover":                 {script: dividedRange, dead: "C", value: "take CB", want: true},
		"takeover of a live host":  {script: dividedRange, value: "take CB"},
		"takeover of itself":       {script: dividedRange, dead: "A", value: "take AB"},
		"takeover by a stranger":   {script: dividedRange, dead: "C", value: "take CF"},
		"takeover by a reset host": {script: dividedRange, dead: "C", reset: "B", value: "take CB"},
		"takeover before the seed": {script: unseeded, dead: "C", value: "take CB"},
		"repeated takeover":        {script: cTakenOver, dead: "C", value: "take CB"},
		"no value":                 {script: dividedRange},
	} {
		got := scriptedLedger(t, "A", tc.script).agreesWith(inputsWith(tc.dead, tc.reset), hostOf(tc.by), proposalOf(tc.value))
		expect(t, name, got, tc.want)
	}

	l, env := scriptedLedger(t, "A", dividedRange), inputsWith("", "")
	digest := l.dueCandidate(env).digest
	expect(t, "its own base", l.agreesWith(env, host(1), Proposal{OpBase, hostsOf("A"), digest}), true)
	expect(t, "another base", l.agreesWith(env, host(1), Proposal{OpBase, hostsOf("A"), Digest{1}}), false)
	expect(t, "other voters", l.agreesWith(env, host(1), Proposal{OpBase, hostsOf("B"), digest}), false)
	expect(t, "no base", scriptedLedger(t, "A", "").agreesWith(env, host(1), proposalOf("base A")), false)
}

// A host is taken over again only if that changes something.
func TestRepeatedTakeoverMustBeWorthwhile(t *testing.T) {
	for name, tc := range map[string]struct {
		script string
		want   bool
	}{
		"never taken over":         {"seed", true},
		"taken over":               {cTakenOver, false},
		"pending":                  {dividedRange + "decide A 1 take CA", false},
		"returned":                 {cTakenOver + "confirm C 3", true},
		"forced":                   {threeVoters + "force B 2 C", false},
		"forced, but votes":        {threeVoters + "force B 1 C", true},
		"decided, and votes":       {cTakenOver + "decide A 2 add C", false},
		"granted space since":      {dividedRange + "decide A 1 take CA; grant 10.0.0.0/28 v24577 A C", true},
		"space was missed":         {dividedRange + "decide A 1 take CA; complete A 3", true},
		"due to succeed another":   {cTakenOver + "decide A 2 take BC", true},
		"has succeeded another":    {cTakenOver + "decide A 2 take DC; complete C 5", false},
		"was due before its death": {"seed; decide A 1 take BC; decide A 2 take CA", false},
	} {
		expect(t, name, scriptedLedger(t, "A", tc.script).CanTakeOver(host(3)), tc.want)
	}
}

// Any voter proposes what concerns itself, and only the leader what concerns the mesh. The most urgent comes first.
func TestWhoProposesWhat(t *testing.T) {
	const fourthOffers = threeVoters + "give 10.0.0.0/28 v2 A D; offer D 1; "
	const regranted = cTakenOver + "grant 10.0.0.0/28 v24577 A C"
	for name, tc := range map[string]struct {
		self, script, dead, reset string
		env                       func(*Inputs)
		want                      string
	}{
		"nothing to do":          {self: "A", script: threeVoters},
		"the leader":             {self: "A", script: fourthOffers, want: "add D"},
		"a follower":             {self: "B", script: fourthOffers},
		"after the leader died":  {self: "B", script: fourthOffers, dead: "A", want: "add D"},
		"after it was reset":     {self: "B", script: fourthOffers, reset: "A", want: "drop A, add D"},
		"without a quorum":       {self: "A", script: fourthOffers, dead: "BC"},
		"a dead candidate":       {self: "A", script: fourthOffers, dead: "D"},
		"a candidate, no space":  {self: "A", script: threeVoters + "offer D 1"},
		"all voters withdraw":    {self: "A", script: threeVoters + "offer A 2; offer B 2; offer C 2"},
		"more hosts than seats":  {self: "A", script: "init 3; offer B 1; offer C 1; offer D 1", want: "add BC"},
		"a dead seed host":       {self: "A", script: "init 3; decide A 1 add BC", dead: "C"},
		"no voter":               {self: "D", script: threeVoters, env: func(e *Inputs) { e.Expired = hostsOf("C") }},
		"resignation":            {self: "B", script: threeVoters, env: func(e *Inputs) { e.Leaving = true }, want: "drop B"},
		"a successor":            {self: "A", script: "offer B 1", env: leavingFor("B"), want: "add B"},
		"a dead successor":       {self: "A", script: "offer B 1", dead: "B", env: leavingFor("B")},
		"an unwilling successor": {self: "A", script: "offer B 2", env: leavingFor("B")},
		"named seed hosts":       {self: "A", script: "init 2 named", env: seeding("CD"), want: "seed CD"},
		"some are unknown":       {self: "A", script: "init 2 named", env: seeding("C")},
		"named by a follower":    {self: "B", script: "init 2 named; decide A 1 add B", env: seeding("CD")},
		"named, and seeded":      {self: "A", script: "init 2 named; decide A 1 seed CD", env: seeding("CD")},
		"not named":              {self: "A", script: "init 2", env: seeding("CD")},
		"evicted":                {self: "A", script: cTakenOver, env: evicting("BC")},
		"evicted, and regranted": {self: "A", script: regranted, env: evicting("BC"), want: "take CA"},
		"evicted, and pending":   {self: "A", script: strings.Replace(regranted, "complete A 3", "", 1), env: evicting("C")},
		"a base is due":          {self: "A", script: dividedRange, env: func(e *Inputs) { e.BaseAt = 5 }, want: "base A"},
		"a base is not due yet":  {self: "A", script: dividedRange, env: func(e *Inputs) { e.BaseAt = 6 }},
		"the first checkpoint":   {self: "A", script: dividedRange, env: func(e *Inputs) { e.BaseAt, e.TakeoversToKeep = 99, 1 }, want: "base A"},
		"a second checkpoint":    {self: "A", script: dividedRange + "checkpoint A", env: func(e *Inputs) { e.TakeoversToKeep = 1 }},
		"the order of urgency": {self: "A", script: fourthOffers, reset: "B", want: "take CB, drop B, add D, take EA", env: func(e *Inputs) {
			e.RequestedTakeover, e.Expired = proposalOf("take CB"), hostsOf("E")
		}},
		"candidates in any order": {self: "A", script: dividedRange + "offer B 1; offer C 1", want: "add BC", env: func(e *Inputs) {
			slices.Reverse(e.Hosts)
		}},
		"no probation before the seed": {self: "A", script: "init 2; offer B 1", want: "add B", env: func(e *Inputs) {
			e.OnProbation = among("B")
		}},
		"proven hosts come first": {self: "A", script: dividedRange + "decide A 1 add D; offer B 1; offer C 1", want: "add C", env: func(e *Inputs) {
			e.OnProbation = among("B")
		}},
	} {
		env := inputsWith(tc.dead, tc.reset)
		if tc.env != nil {
			tc.env(&env)
		}
		expect(t, name, showProposals(scriptedLedger(t, tc.self, tc.script).wantedValues(env)...), tc.want)
	}
}

func leavingFor(recipient string) func(*Inputs) {
	return func(e *Inputs) { e.Leaving, e.Recipient = true, hostOf(recipient) }
}
func seeding(hosts string) func(*Inputs)  { return func(e *Inputs) { e.Seeds = hostsOf(hosts) } }
func evicting(hosts string) func(*Inputs) { return func(e *Inputs) { e.Evicted = hostsOf(hosts) } }

// The router backs off only for a proposal that has had a ballot, and the one that has waited longest goes next.
func TestProposalsTakeTurns(t *testing.T) {
	for name, tc := range map[string]struct {
		ballots, dead, next string
		isNew               bool
	}{
		"both hosts have returned": {"", "", "", false},
		"no ballot yet":            {"", "DE", "take DA", true},
		"the first has returned":   {"", "E", "take EA", true},
		"one has had a ballot":     {"prepare A 2 1 take DA", "DE", "take EA", true},
		"another voter's ballot":   {"prepare B 2 1 take DB", "DE", "take DA", true},
		"both have had one":        {"prepare A 2 1 take DA; prepare A 2 2 take EA", "DE", "take DA", false},
		"the first has had two":    {"prepare A 2 3 take DA; prepare A 2 2 take EA; prepare A 2 1 take DA", "DE", "take EA", false},
	} {
		l, env := scriptedLedger(t, "A", threeVoters+tc.ballots), inputsWith(tc.dead, "")
		env.Expired = hostsOf("DE")
		next, _ := l.nextProposal(env)
		expect(t, name, showProposals(next), tc.next)
		expect(t, name+": has a proposal", l.HasProposal(env), tc.next != "")
		expect(t, name+": has a new one", l.HasNewProposal(env), tc.isNew)
	}

	l := scriptedLedger(t, "A", threeVoters+"prepare A 2 1 add D; prepare B 2 2 add D; prepare B 2 3 add D; prepare D 2 4 add D")
	expect(t, "the votes of other voters", l.PeerVoteCount(), 2)
}

// showFacts formats what Next returns, much as in a script.
func showFacts(facts []Fact) string {
	var texts []string
	for _, f := range facts {
		texts = append(texts, strings.TrimSuffix(map[FactKind]string{
			FactAccept:            "accept " + showGrants([]Grant{f.Grant}),
			FactCandidacy:         fmt.Sprint("offer ", f.Serial),
			FactTakeoverConfirmed: fmt.Sprint("confirm ", f.Serial, " ", letter(f.Host)),
			FactTakeoverCompleted: fmt.Sprint("complete ", f.Serial),
			FactVote:              "vote " + showProposals(f.Vote.Value),
			FactBase:              "chunk",
		}[f.Kind], " -"))
	}
	return strings.Join(texts, "; ")
}

// The order of a host's facts is what other hosts rely on when they read its oplog.
func TestNextFacts(t *testing.T) {
	const offered = dividedRange + "offer A 1; "
	const decided = offered + "decide A 1 take CA; "
	const confirmed = decided + "confirm A 3; confirm B 3; confirm D 3; "
	for name, tc := range map[string]struct {
		script, dead string
		env          func(*Inputs)
		want         string
	}{
		"it offers to vote":         {script: dividedRange, want: "offer 1"},
		"it offers only once":       {script: offered},
		"it offers again":           {script: offered + "offer A 2", want: "offer 3"},
		"an observer does not":      {script: dividedRange, env: func(e *Inputs) { e.Observer = true }},
		"a leaving host withdraws":  {script: offered, env: leavingFor("B"), want: "offer 2"},
		"it confirms":               {script: decided + "confirm B 3; confirm D 3", dead: "C", want: "confirm 3"},
		"it waits for a live host":  {script: decided},
		"that host has confirmed":   {script: decided + "confirm C 3", want: "confirm 3"},
		"it confirms its own":       {script: offered + "decide A 1 take AB", want: "confirm 3"},
		"one for all decided":       {script: decided + "decide A 2 take DB", dead: "CD", want: "confirm 5"},
		"up to the first live host": {script: decided + "decide A 2 take DB; decide A 3 take EB", dead: "CE", want: "confirm 3"},
		"one for each forced":       {script: offered + "force B 1 C; force B 1 D", dead: "CD", want: "confirm 2 C; confirm 2 D"},
		"a live forced host":        {script: offered + "force B 1 C; decide A 2 take DB", dead: "D", want: "confirm 5"},
		"it waits for a member":     {script: decided + "confirm A 3; confirm B 3", dead: "CD"},
		"it completes":              {script: confirmed, dead: "C", want: "accept 10.0.0.192/26 v24576 C A; complete 3"},
		"it completes only once":    {script: cTakenOver + "offer A 1; confirm A 3; confirm B 3; confirm D 3", dead: "C"},
		"an accepted grant stays":   {script: confirmed + "give 10.0.0.224/27 v3 C D", dead: "C", want: "accept 10.0.0.192/27 v24576 C A; complete 3"},
		"an unaccepted one is void": {script: confirmed + "grant 10.0.0.224/27 v3 C D", dead: "C", want: "accept 10.0.0.192/26 v24576 C A; complete 3"},
		"force completes first":     {script: offered + "force A 1 C", dead: "C", want: "accept 10.0.0.192/26 v16384 C A; complete 2"},
		"force spares an offer":     {script: offered + "force A 1 C; grant 10.0.0.224/27 v3 C D", dead: "C", want: "accept 10.0.0.192/27 v16384 C A; complete 2"},
		"unless that is declined":   {script: offered + "force A 1 C; grant 10.0.0.224/27 v3 C D; confirm D 2 C", dead: "C", want: "accept 10.0.0.192/26 v16384 C A; complete 2"},
		"no ballot before its time": {script: offered + "offer B 1"},
		"a ballot":                  {script: offered + "offer B 1", env: func(e *Inputs) { e.Start = true }, want: "vote add B"},
		"chunks precede their vote": {script: offered, env: func(e *Inputs) { e.Start, e.BaseAt = true, 1 }, want: "chunk; vote base A"},
	} {
		env := inputsWith(tc.dead, "")
		if tc.env != nil {
			tc.env(&env)
		}
		expect(t, name, showFacts(scriptedLedger(t, "A", tc.script).Next(env)), tc.want)
	}
}
