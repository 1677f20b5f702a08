package ipam

import (
	"slices"
	"strconv"
	"strings"
	"testing"
)

// dividedRange is the script of a mesh in which A is the only voter, and has given a quarter each to B and C.
const dividedRange = "seed; give 10.0.0.128/26 v2 A B; give 10.0.0.192/26 v2 A C; "

// scriptedFacts returns the facts of a mesh that A has created with the range 10.0.0.0/24. Hosts are letters, and the
// steps are separated by semicolons:
//
//	seed                        A starts with the whole range
//	init 3 [named]              three hosts are to share it
//	grant|accept|give GRANT     the donor's fact, the recipient's, or both; see grant
//	offer B 1                   B's candidacy, with its count
//	decide AB 2 take CA         A and B accept a value in instance 2; see proposalOf
//	prepare A 2 7 take CA       A opens a ballot in instance 2, in round 7
//	force A 2 C                 A forces the takeover of C in instance 2
//	confirm B 4 [C]             B confirms the takeover with that ID, which is of C if it was forced
//	complete A 5                A has completed the takeover with that ID
//	base AB | checkpoint AB     A and B accept the base that A computes; a checkpoint keeps one takeover
func scriptedFacts(t *testing.T, script string) (facts []Fact) {
	t.Helper()
	for step := range strings.SplitSeq(script, ";") {
		words := strings.Fields(step)
		if len(words) == 0 {
			continue
		}
		number := func(i int) uint32 {
			n, err := strconv.ParseUint(words[i], 10, 32)
			if err != nil {
				t.Fatalf("step %q: %v", step, err)
			}
			return uint32(n)
		}
		from := func(i int) string { return strings.Join(words[i:], " ") }

		switch words[0] {
		case "seed":
			facts = append(facts, Fact{By: host(1), Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), host(1))})
		case "init":
			facts = append(facts, Fact{By: host(1), Kind: FactInit, SeedCount: uint8(number(1)), Named: len(words) > 2})
		case "grant", "accept", "give":
			g := grant(t, from(1))
			if words[0] != "accept" {
				facts = append(facts, Fact{By: g.From, Kind: FactGrant, Grant: g})
			}
			if words[0] != "grant" {
				facts = append(facts, Fact{By: g.To, Kind: FactAccept, Grant: g})
			}
		case "offer":
			facts = append(facts, Fact{By: hostOf(words[1]), Kind: FactCandidacy, Serial: number(2)})
		case "decide":
			facts = append(facts, acceptances(words[1], number(2), proposalOf(from(3)))...)
		case "prepare":
			by := hostOf(words[1])
			vote := Vote{Instance: number(2), Promised: Ballot{number(3), by}, Intent: proposalOf(from(4))}
			facts = append(facts, Fact{By: by, Kind: FactVote, Vote: vote})
		case "force":
			vote := Vote{Instance: number(2), Value: proposalOf("take " + words[3] + words[1])}
			facts = append(facts, Fact{By: hostOf(words[1]), Kind: FactForce, Vote: vote})
		case "confirm":
			facts = append(facts, Fact{By: hostOf(words[1]), Kind: FactTakeoverConfirmed, Serial: number(2), Host: hostOf(from(3))})
		case "complete":
			facts = append(facts, Fact{By: hostOf(words[1]), Kind: FactTakeoverCompleted, Serial: number(2)})
		case "base", "checkpoint":
			l := newLastingLedger(hostOf(words[1]), host(1), pfx("10.0.0.0/24"), facts)
			candidate := l.dueCandidate(Inputs{TakeoversToKeep: strings.Count(words[0], "checkpoint")})
			if candidate.wire == nil {
				t.Fatalf("step %q: no base is possible", step)
			}
			facts = append(facts, splitIntoChunks(l.self, candidate.digest, candidate.wire)...)
			facts = append(facts, acceptances(words[1], l.Instance(), Proposal{OpBase, l.Voters(), candidate.digest})...)
		default:
			t.Fatalf("unknown step %q", step)
		}
	}
	return facts
}

// scriptedLedger returns the ledger that a host computes from a script's facts.
func scriptedLedger(t *testing.T, self, script string) *Ledger {
	t.Helper()
	return newLastingLedger(hostOf(self), host(1), pfx("10.0.0.0/24"), scriptedFacts(t, script))
}

// acceptances returns the votes with which some hosts accept a value at the first ballot of the first of them.
func acceptances(by string, instance uint32, value Proposal) (facts []Fact) {
	ballot := Ballot{1, hostOf(by)}
	for _, h := range hostsOf(by) {
		vote := Vote{Instance: instance, Promised: ballot, Accepted: ballot, Value: value}
		if h == ballot.By {
			vote.Intent = value
		}
		facts = append(facts, Fact{By: h, Kind: FactVote, Vote: vote})
	}
	return facts
}

var opNames = []string{OpSeed: "seed", OpAdd: "add", OpDrop: "drop", OpTake: "take", OpBase: "base"}

// proposalOf parses an operation and its hosts, such as "add BC". The empty string is no proposal.
func proposalOf(s string) Proposal {
	op, hosts, _ := strings.Cut(s, " ")
	return Proposal{Op: Op(slices.Index(opNames, op)), Hosts: hostsOf(hosts)}
}

// showProposals is the inverse of proposalOf, for a list.
func showProposals(all ...Proposal) string {
	var texts []string
	for _, v := range all {
		texts = append(texts, strings.TrimSpace(opNames[v.Op]+" "+lettersOf(v.Hosts)))
	}
	return strings.Join(texts, ", ")
}

// hostOf returns the host of the first letter, or zero if there is none.
func hostOf(letters string) HostID { return append(hostsOf(letters), HostID{})[0] }

func hostsOf(letters string) (hosts []HostID) {
	for _, l := range letters {
		hosts = append(hosts, host(int(l-'A')+1))
	}
	return hosts
}

func lettersOf(hosts []HostID) (letters string) {
	for _, h := range hosts {
		letters += letter(h)
	}
	return letters
}

// among returns a predicate for the hosts with some letters.
func among(letters string) func(HostID) bool {
	return func(h HostID) bool { return strings.Contains(letters, letter(h)) }
}

// inputsWith returns the inputs in a mesh of the hosts A to D, in which some are dead, and some were reset.
func inputsWith(dead, reset string) Inputs {
	return Inputs{
		Hosts:    hostsOf("ABCD"),
		Alive:    func(h HostID) bool { return !among(dead)(h) },
		Dead:     among(dead + reset),
		WasReset: among(reset),
	}
}

// showTakeovers formats takeovers as "3:CA", for that of C by A with the ID 3.
func showTakeovers(all []Takeover) string {
	var texts []string
	for _, t := range all {
		texts = append(texts, strconv.Itoa(int(t.ID))+":"+letter(t.From)+letter(t.To))
	}
	return strings.Join(texts, " ")
}

// showGrants is the inverse of grant, for a list.
func showGrants(all []Grant) string {
	var texts []string
	for _, g := range all {
		texts = append(texts, g.Prefix.String()+" v"+strconv.Itoa(int(g.Version))+" "+letter(g.From)+" "+letter(g.To))
	}
	return strings.Join(texts, ", ")
}

func expect[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %#v, want %#v", what, got, want)
	}
}
