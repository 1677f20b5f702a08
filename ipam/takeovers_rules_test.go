package ipam

import (
	"fmt"
	"maps"
	"slices"
	"testing"
)

// A takeover is pending until its new owner has completed it, or has been taken over itself.
func TestStatesOfTakeovers(t *testing.T) {
	const ofC = "decide A 1 take CB; "
	for name, tc := range map[string]struct {
		script, pending, removed string
		firstIsSettled           bool
	}{
		"decided":                    {ofC, "3:CB", "C", false},
		"completed":                  {ofC + "complete B 3", "", "C", true},
		"completed by another host":  {ofC + "complete D 3", "3:CB", "C", false},
		"another one is completed":   {ofC + "complete B 5", "3:CB", "C", false},
		"the dead host has returned": {ofC + "confirm C 3", "3:CB", "", false},
		"it has died again":          {ofC + "confirm C 3; decide A 2 take CD", "3:CB 5:CD", "C", false},
		"it has returned again":      {ofC + "decide A 2 take CD; confirm C 5; confirm C 3", "3:CB 5:CD", "", false},
		"the new owner has died":     {ofC + "decide A 2 take BD", "5:BD", "BC", false},
		"its successor has finished": {ofC + "decide A 2 take BD; complete D 5", "", "BC", true},
		"both forced at once":        {"force B 1 C; force A 1 B", "2:BA", "BC", false},
		"each forced by the other":   {"force B 1 C; force C 1 B", "", "BC", true},
		"a force is confirmed alone": {"force B 1 C; confirm C 9; confirm C 2 D", "2:CB", "C", false},
	} {
		l := scriptedLedger(t, "A", dividedRange+tc.script)
		expect(t, name+": pending", showTakeovers(l.PendingTakeovers()), tc.pending)
		expect(t, name+": removed", lettersOf(slices.SortedFunc(maps.Keys(l.Removed()), HostID.Compare)), tc.removed)
		expect(t, name+": settled", l.isSettled(0), tc.firstIsSettled)
	}
}

// A takeover waits for every host that may know a grant of the dead one.
func TestWhoseConfirmationIsAwaited(t *testing.T) {
	for name, tc := range map[string]struct{ script, dead, want string }{
		"none has confirmed":            {"", "C", "BD"},
		"one has":                       {"confirm B 3", "C", "D"},
		"one has confirmed a later one": {"confirm B 5", "C", "D"},
		"one has confirmed an earlier":  {"confirm B 1", "C", "BD"},
		"the dead host is back":         {"confirm B 3; confirm D 3", "", "C"},
		"it has confirmed too":          {"confirm B 3; confirm C 3; confirm D 3", "", ""},
		"a member is dead":              {"confirm B 3", "CD", "D"},
		"it is removed too":             {"confirm B 3; force B 2 D", "CD", ""},
		"it is removed, but runs":       {"confirm B 3; force B 2 D", "C", "D"},
		"it had returned":               {"confirm B 3; force B 2 D; confirm D 4 D", "CD", "D"},
	} {
		l := scriptedLedger(t, "A", dividedRange+"decide A 1 take CA; "+tc.script)
		expect(t, name, lettersOf(l.MissingConfirmations(l.Takeovers()[0], inputsWith(tc.dead, ""))), tc.want)
	}
}

// Decided takeovers complete in order, and forced ones hold up none.
func TestWhichTakeoversMayComplete(t *testing.T) {
	const two = "decide A 1 take CB; decide A 2 take DA; "
	for script, want := range map[string]string{ // the last result is for a takeover that is yet to come
		two:                                "[true false false]",
		two + "complete B 3":               "[true true false]",
		two + "complete B 3; complete A 5": "[true true true]",
		"force B 1 C; decide A 2 take DA":  "[true true false]",
	} {
		l := scriptedLedger(t, "A", dividedRange+script)
		got := []bool{l.predecessorsComplete(0), l.predecessorsComplete(1), l.predecessorsComplete(2)}
		expect(t, script, fmt.Sprint(got), want)
	}
}

// The last takeover covers the dead host's space, and what that host was due to receive.
func TestWhatATakeoverCovers(t *testing.T) {
	for script, want := range map[string]string{ // each holding lies between the versions of two takeover IDs
		"decide A 1 take CA":                                         "C0-3 ",
		"decide A 1 take DB; decide A 2 take CA":                     "C0-5 ",
		"decide A 1 take DC; decide A 2 take CA":                     "D0-3 C0-5 ",
		"decide A 1 take DC; complete C 3; decide A 2 take CA":       "C0-5 ",
		"decide A 1 take CB; decide A 2 take CA":                     "C3-5 ",
		"decide A 1 take CB; complete B 3; decide A 2 take CA":       "C0-5 ",
		"force B 1 C; complete B 2; force A 2 C":                     "C2-4 ",
		"force B 1 C; complete B 2; decide A 2 take CA":              "C0-5 ",
		"decide A 1 take DC; decide A 2 take CB; decide A 3 take CA": "C5-7 ",
	} {
		l, got := scriptedLedger(t, "A", dividedRange+script), ""
		for _, h := range l.coveredHoldings(len(l.Takeovers()) - 1) {
			got += fmt.Sprintf("%s%d-%d ", letter(h.owner), h.afterVersion/takeoverStep, h.beforeVersion/takeoverStep)
		}
		expect(t, script, got, want)
	}
}

// Addresses are orphaned only if no takeover will reach them any more. The last new owner reclaims them.
func TestWhichAddressesAreOrphaned(t *testing.T) {
	const bothDead = "decide A 1 take CD; decide A 2 take BA; accept 10.0.0.128/26 v40960 B A; "
	const missedGrant = "give 10.0.0.224/27 v3 C B; accept 10.0.0.192/27 v24576 C D; complete D 3; " + bothDead
	for name, tc := range map[string]struct{ script, want string }{
		"no takeover":                    {"", "[] -"},
		"a pending force":                {"force A 1 C", "[] -"},
		"a thorough force":               {"force A 1 C; accept 10.0.0.192/26 v16384 C A; complete A 2", "[] -"},
		"a force that has missed space":  {"force B 1 C; accept 10.0.0.192/27 v16384 C B; complete B 2", "[10.0.0.224/27] B"},
		"an offer that force has spared": {"grant 10.0.0.224/27 v3 C D; force B 1 C; accept 10.0.0.192/27 v16384 C B; complete B 2", "[10.0.0.224/27] B"},
		"an offer to this host":          {"grant 10.0.0.224/27 v3 C A; force B 1 C; accept 10.0.0.192/27 v16384 C B; complete B 2", "[10.0.0.224/27] B"},
		"an offer that was accepted":     {"give 10.0.0.224/27 v3 C D; force B 1 C; accept 10.0.0.192/27 v16384 C B; complete B 2", "[] -"},
		"a grant from a live host":       {"decide A 1 take CB; complete B 3", "[] -"},
		"a grant between dead hosts":     {missedGrant + "complete A 5", "[10.0.0.224/27] A"},
		"one of them is pending":         {missedGrant, "[] -"},
	} {
		orphans, newOwner := scriptedLedger(t, "A", dividedRange+tc.script).OrphanedRanges()
		expect(t, name, fmt.Sprint(orphans, " ", letter(newOwner)), tc.want)
	}

	const orphaned = dividedRange + missedGrant + "complete A 5; confirm A 5; "
	for name, tc := range map[string]struct{ self, script, want string }{
		"the last new owner":     {"A", "confirm D 5", "10.0.0.224/27 v40960 B A"},
		"an earlier new owner":   {"D", "confirm D 5", ""},
		"a missing confirmation": {"A", "confirm D 3", ""},
		"a pending takeover":     {"A", "decide A 3 take ED; confirm D 7", ""},
	} {
		expect(t, name, showGrants(scriptedLedger(t, tc.self, orphaned+tc.script).orphanGrants(inputsWith("BCE", ""))), tc.want)
	}
}

// The operator is told if a takeover by this host, B, has not had its effect.
func TestWhichTakeoversAreOverruled(t *testing.T) {
	const forced = "force B 1 C; accept 10.0.0.192/26 v16384 C B; complete B 2; "
	for name, tc := range map[string]struct{ script, want string }{
		"unchallenged":                 {forced, ""},
		"it came second":               {forced + "force A 1 C", "2:CB"},
		"another host came second":     {forced + "force D 1 C", ""},
		"a decision has taken a part":  {forced + "decide A 1 take CA; accept 10.0.0.192/27 v24576 C A", "2:CB"},
		"a decision has taken nothing": {forced + "decide A 1 take CA; complete A 3", ""},
		"a decision for the same host": {forced + "decide A 1 take CB; accept 10.0.0.192/26 v24576 C B", ""},
		"given away since":             {forced + "decide A 1 take CA; give 10.0.0.192/26 v16385 B A", ""},
		"superseded by a base":         {forced + "decide A 2 take CA; complete A 5; base A", ""},
		"undone decisions":             {"accept 10.0.0.0/26 v40960 D B; accept 10.0.0.192/27 v24576 C B; accept 10.0.0.224/27 v24576 C B", "3:CB 5:DB"},
		"another host's is undone":     {"accept 10.0.0.192/26 v24576 C A", ""},
		"an ordinary grant":            {"give 10.0.0.192/26 v24577 C B", ""},
		"older than the base":          {"accept 10.0.0.192/26 v24576 C B; base A", ""},
	} {
		expect(t, name, showTakeovers(scriptedLedger(t, "B", dividedRange+tc.script).Overruled()), tc.want)
	}
}

// B accepts no grant whose addresses may have found another owner.
func TestWhichGrantsMayBeAccepted(t *testing.T) {
	for name, tc := range map[string]struct {
		script, grant string
		want          bool
	}{
		"a new grant":                   {"", "10.0.0.192/27 v3 C B", true},
		"another host's":                {"", "10.0.0.192/27 v3 C D", false},
		"from before the donor's death": {"decide A 1 take CA", "10.0.0.192/27 v24575 C B", false},
		"of the takeover's version":     {"decide A 1 take CA", "10.0.0.192/27 v24576 C B", false},
		"from after its return":         {"decide A 1 take CA", "10.0.0.192/27 v24577 C B", true},
		"from before its own death":     {"decide A 1 take BA", "10.0.0.192/27 v24576 C B", false},
		"from after its own return":     {"decide A 1 take BA", "10.0.0.192/27 v24577 C B", true},
		"one takeover ahead":            {"", "10.0.0.192/27 v49151 C B", true},
		"further ahead":                 {"", "10.0.0.192/27 v49153 C B", false},
		"after a force that is ahead":   {"force A 9 D", "10.0.0.192/27 v147457 C B", true},
		"covered by the base":           {"base A", "10.0.0.128/26 v2 A B", false},
		"newer than the base":           {"base A", "10.0.0.192/27 v3 C B", true},
	} {
		expect(t, name, scriptedLedger(t, "B", dividedRange+tc.script).MayAccept(grant(t, tc.grant)), tc.want)
	}
}

// B uses only what it has accepted, and has not lost since.
func TestWhatAHostMayUse(t *testing.T) {
	const offer = "grant 10.0.0.192/26 v3 C B; "
	for name, tc := range map[string]struct{ script, usable, unaccepted, sinceTakeover string }{
		"an offer":             {offer + offer, "[10.0.0.128/26]", "10.0.0.192/26 v3 C B", "[10.0.0.128/26]"},
		"accepted":             {offer + "accept 10.0.0.192/26 v3 C B", "[10.0.0.128/25]", "", "[10.0.0.128/25]"},
		"a void offer":         {offer + "decide A 1 take CA", "[10.0.0.128/26]", "", "[10.0.0.128/25]"},
		"a forged takeover":    {"accept 10.0.0.192/26 v24576 C B", "[10.0.0.128/26]", "", "[10.0.0.128/26]"},
		"another's takeover":   {"decide A 1 take CA; accept 10.0.0.192/26 v24576 C B", "[10.0.0.128/26]", "", "[10.0.0.128/26]"},
		"too high a version":   {"give 10.0.0.192/26 v999999 C B", "[10.0.0.128/26]", "", "[10.0.0.128/26]"},
		"taken over":           {"decide A 1 take BA", "[]", "", "[]"},
		"granted more since":   {"decide A 1 take BA; give 10.0.0.0/28 v24577 A B", "[10.0.0.0/28]", "", "[10.0.0.0/28]"},
		"forced as it forces":  {"force A 1 B; force B 1 C; accept 10.0.0.192/26 v16384 C B", "[10.0.0.192/26]", "", "[]"},
		"an offer from a base": {"grant 10.0.0.128/26 v2 A B; base A", "[10.0.0.128/26]", "", "[10.0.0.128/26]"},
	} {
		l := scriptedLedger(t, "B", dividedRange+tc.script)
		expect(t, name+": usable", fmt.Sprint(l.Usable()), tc.usable)
		expect(t, name+": unaccepted", showGrants(l.UnacceptedGrants()), tc.unaccepted)
		expect(t, name+": granted since its takeover", fmt.Sprint(l.Regranted(host(2))), tc.sinceTakeover)
	}
}

// The oplogs of these hosts must be kept, whichever role they have had.
func TestEveryPartyAffectsTheLedger(t *testing.T) {
	for script, want := range map[string]string{
		"":                                         "A",
		"seed; give 10.0.0.0/24 v2 A C":            "AC",
		"seed; give 10.0.0.0/25 v3 D E":            "A",
		"grant 10.0.0.0/25 v3 D B":                 "AD",
		"decide A 1 add C; decide AC 2 drop C":     "AC",
		"decide A 1 take DE":                       "ADE",
		"seed; give 10.0.0.0/24 v2 A C; offer F 1": "AC",
	} {
		expect(t, script, lettersOf(scriptedLedger(t, "B", script).Hosts()), want)
	}
}
