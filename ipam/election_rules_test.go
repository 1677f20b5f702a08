package ipam

import (
	"fmt"
	"strings"
	"testing"
)

// electionOf returns an election as A sees it. "B 2A 1C take DC" is B's promise of the ballot 2A, after it has accepted
// that value at the ballot 1C. Votes are separated by semicolons.
func electionOf(t *testing.T, voters, script string) *election {
	t.Helper()
	ballot := func(s string) (b Ballot) {
		if _, err := fmt.Sscan(s[:len(s)-1], &b.Round); err != nil {
			t.Fatalf("ballot %q: %v", s, err)
		}
		b.By = hostOf(s[len(s)-1:])
		return b
	}

	votes := map[HostID][]Vote{}
	for text := range strings.SplitSeq(script, ";") {
		words := strings.Fields(text)
		vote := Vote{Instance: 1, Promised: ballot(words[1])}
		if len(words) > 2 {
			vote.Accepted, vote.Value = ballot(words[2]), proposalOf(strings.Join(words[3:], " "))
		}
		votes[hostOf(words[0])] = append(votes[hostOf(words[0])], vote)
	}
	return new(newElection(1, hostsOf(voters), votes, host(1)))
}

// A value is decided once a majority has accepted it at one ballot, and each voter counts once.
func TestOutcomeOfVotes(t *testing.T) {
	for script, want := range map[string]string{
		"A 1A; B 1A; C 1A":                                           "",
		"A 1A 1A add D; B 1A 1A add D":                               "1A add D",
		"A 1A 1A add D; A 2B 1A add D":                               "",
		"A 1A 1A add D; B 2B 2B add D":                               "",
		"A 1A 1A add D; B 1A 1A add E":                               "",
		"A 1A 1A add D; B 1A 1A add E; B 1A 1A add D":                "",
		"B 1A 1A add D; B 2B 1A add D; C 1A 1A add D":                "1A add D",
		"A 2B 2B add D; B 2B 2B add D; B 1C 1C add D; C 1C 1C add D": "1C add D",
		"A 1A 1A add D; B 1A 1A add D; B 2C 2C add D; C 2C 2C add D": "1A add D",
		"B 9999B 9999B add D; C 9999B 9999B add D":                   "9999B add D",
	} {
		got := ""
		if value, ballot, ok := electionOf(t, "ABC", script).outcome(); ok {
			got = fmt.Sprint(ballot.Round, letter(ballot.By), " ", showProposals(value))
		}
		expect(t, script, got, want)
	}
}

// A voter's latest vote counts wherever it is in the oplog, unless its round is too far above the other voters'.
func TestWhichVoteIsTheLatest(t *testing.T) {
	for script, want := range map[string]string{
		"B 2B; B 1C":          "2 ",
		"B 2B; B 2B 1C add D": "2 add D",
		"B 2B 1C add D; B 2B": "2 add D",
		"B 4096B":             "4096 ",
		"B 4097B":             "0 ",
		"B 8192B; C 4096C":    "8192 ",
		"B 8192B; D 4096D":    "0 ",
		"B 9001B; A 9000A":    "9001 ",
	} {
		latest := electionOf(t, "ABC", script).latestVote[host(2)]
		expect(t, script, fmt.Sprint(latest.Promised.Round, " ", showProposals(latest.Value)), want)
	}
}

// A may choose its own value only once the promises show that no other was decided.
func TestWhatPromisesAllow(t *testing.T) {
	for _, tc := range []struct {
		voters, script string
		canChoose      bool
		highest        string
	}{
		{"ABC", "A 3A", false, ""},
		{"ABC", "A 3A; B 2B; C 4C", false, ""},
		{"ABC", "A 3A; B 3A", true, ""},
		{"ABC", "A 3A; B 3A 1B add D", false, "add D"},
		{"ABC", "A 3A 1B add D; B 3A", false, "add D"},
		{"ABC", "A 3A; B 1B 1B add D; B 3A", false, "add D"},
		{"ABC", "A 3A; B 3A 1B add D; C 3A", true, "add D"},
		{"ABC", "A 3A; B 3A 1B add D; C 3A 2C add D", false, "add D"},
		{"ABC", "A 3A 2C add E; B 3A 1B add D", false, "add E"},
		{"ABC", "A 3A; B 3A 1B add D; C 3A 2C add E", true, "add E"},
		{"ABCD", "A 3A; B 3A", false, ""},
		{"ABCD", "A 3A; B 3A 1B add E; C 3A", true, "add E"},
	} {
		e := electionOf(t, tc.voters, tc.script)
		canChoose, highest := e.evaluatePromises(host(1), e.latestVote[host(1)])
		expect(t, tc.script+": may choose", canChoose, tc.canChoose)
		expect(t, tc.script+": highest value", showProposals(highest), tc.highest)
	}
}

// A accepts a value against its will only if the proposer, B, had no choice.
func TestWhenAProposerHadNoChoice(t *testing.T) {
	for script, want := range map[string]bool{
		"B 3B 3B add D":                                     false,
		"B 3B 3B add D; A 3B":                               false,
		"B 3B 3B add D; A 3B 1C add D":                      true,
		"B 3B 3B add D; A 3B 1C add E":                      false,
		"B 3B 3B add D; A 3B 1C add D; C 3B":                false,
		"B 1C 1C add D; B 3B 3B add D; A 3B":                true,
		"B 2C 2C add D; B 1A 1A add E; B 3B 3B add D; A 3B": true,
	} {
		e := electionOf(t, "ABC", script)
		expect(t, script, e.mustPropose(host(2), e.latestVote[host(2)]), want)
	}
}

// A waits for the promise of a reachable voter, C, but not for ever.
func TestHowLongAPromiseIsAwaited(t *testing.T) {
	// ballots returns A's promises of the rounds from 2 on, each of them twice.
	ballots := func(n int) (script string) {
		for round := range n {
			script += strings.Repeat(fmt.Sprintf("A %dB; ", round+2), 2)
		}
		return script
	}
	for name, tc := range map[string]struct {
		script, reachable string
		want              bool
	}{
		"no answer":                   {"A 20B", "AC", true},
		"unreachable":                 {"A 1B", "A", false},
		"answered":                    {"C 20B", "AC", false},
		"an older answer":             {"C 19B", "AC", true},
		"almost too many unanswered":  {ballots(maxUnanswered-1) + "C 1B", "AC", true},
		"too many unanswered":         {ballots(maxUnanswered) + "C 1B", "AC", false},
		"an answer restarts the wait": {ballots(maxUnanswered) + "C 2B", "AC", true},
		"ballots in any order":        {"A 19B; " + ballots(maxUnanswered) + "C 3B", "AC", true},
	} {
		got := electionOf(t, "ABC", tc.script).awaitsPromises(host(1), Ballot{20, host(2)}, votePolicy{isReachable: among(tc.reachable)})
		expect(t, name, got, tc.want)
	}
}
