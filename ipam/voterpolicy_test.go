package ipam

import (
	"slices"
	"testing"
)

// A voter rejects proposals that would hand the mesh to unknown hosts.
func TestVotersRejectUnknownHosts(t *testing.T) {
	a, b, c, d := host(1), host(2), host(3), host(4)
	facts := []Fact{{By: a, Kind: FactInit, SeedCount: 3}, {By: b, Kind: FactCandidacy, Serial: 1}}
	l := newLedger(a, a, pfx("10.0.0.0/24"), facts)
	env := Inputs{Hosts: []HostID{a, b, c}, Alive: func(HostID) bool { return true }, WasReset: func(o HostID) bool { return o == c }, Dead: func(o HostID) bool { return o == c }}

	if !l.agreesWith(env, a, Proposal{Op: OpAdd, Hosts: []HostID{b}}) {
		t.Error("it does not agree to add a candidate")
	}
	for what, v := range map[string]Proposal{
		"one that does not stand":     {Op: OpAdd, Hosts: []HostID{b, d}},
		"one that has departed":       {Op: OpAdd, Hosts: []HostID{c}},
		"a seed by too few":           {Op: OpSeed, Hosts: []HostID{a}},
		"a seed by who is no elector": {Op: OpSeed, Hosts: []HostID{a, b}},
	} {
		if l.agreesWith(env, b, v) {
			t.Errorf("the voter agreed to %s, want a refusal", what)
		}
	}

	begun := newLedger(a, a, pfx("10.0.0.0/24"), []Fact{{By: a, Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), a)}})
	env.WasReset = func(HostID) bool { return false }
	if !begun.agreesWith(env, b, Proposal{Op: OpTake, Hosts: []HostID{c, b}}) {
		t.Error("it does not agree to a takeover from a dead host")
	}
	if begun.agreesWith(env, b, Proposal{Op: OpTake, Hosts: []HostID{c, d}}) {
		t.Error("it agrees to a takeover by an unknown host")
	}
}

// Space with the highest version could never be granted or taken over again.
func TestGrantVersionsAreBounded(t *testing.T) {
	a, b := host(1), host(2)
	seed, half := Fact{By: a, Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), a)}, pfx("10.0.0.128/25")
	for _, tc := range []struct {
		version uint32
		counts  bool
	}{{2, true}, {takeoverStep + 1, true}, {6*takeoverStep - 1, true}, {6*takeoverStep + 1, false}, {1<<32 - 1, false}} {
		g := Grant{Prefix: half, From: a, To: b, Version: tc.version}
		facts := []Fact{seed, {By: a, Kind: FactGrant, Grant: g}}
		l := newLedger(b, a, pfx("10.0.0.0/24"), facts)
		if got := l.MayAccept(g) && len(l.UnacceptedGrants()) == 1; got != tc.counts {
			t.Errorf("version %d may be accepted: %v", tc.version, got)
		}

		l = newLedger(b, a, pfx("10.0.0.0/24"), append(facts, Fact{By: b, Kind: FactAccept, Grant: g}))
		if got := l.Ring().Owner(half.Addr()) == b; got != tc.counts {
			t.Errorf("version %d is in the ring: %v", tc.version, got)
		}
		for _, g := range l.HandOver(a) {
			if _, err := g.AppendBinary(nil); err != nil {
				t.Errorf("a grant of the handover cannot be encoded: %v", err)
			}
		}
	}
}

// A host that is relaunched as an observer stops voting.
func TestVoterRelaunchedAsObserver(t *testing.T) {
	a, b := host(1), host(2)
	whole := pfx("10.0.0.0/24")
	g := Grant{Prefix: pfx("10.0.0.128/25"), From: a, To: b, Version: 2}
	l := newLedger(b, a, whole, []Fact{{By: a, Kind: FactGrant, Grant: Seed(whole, a)}, {By: a, Kind: FactGrant, Grant: g}, {By: b, Kind: FactAccept, Grant: g}, {By: b, Kind: FactCandidacy, Serial: 1}})
	e := Inputs{Hosts: []HostID{a, b}, Alive: func(HostID) bool { return true }, Dead: nobody, WasReset: nobody, Observer: true}
	if fs := l.Next(e); !slices.ContainsFunc(fs, func(f Fact) bool { return f.Kind == FactCandidacy && f.Serial == 2 }) {
		t.Errorf("it is still a candidate for voter: %v", fs)
	}
}
