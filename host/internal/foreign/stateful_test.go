package foreign

import (
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// At the two hooks where conntrack runs, a chain that comes before it cannot depend on connection state.
func TestChainsBeforeConntrack(t *testing.T) {
	drop := &expr.Verdict{Kind: expr.VerdictDrop}
	state := &expr.Ct{Key: expr.CtKeySTATE}
	accept := &expr.Verdict{Kind: expr.VerdictAccept}
	jump := &expr.Verdict{Kind: expr.VerdictJump, Chain: "more"}
	policy := nftables.ChainPolicyDrop

	for _, c := range []struct {
		what   string
		rules  [][]expr.Any
		policy *nftables.ChainPolicy
		judges bool // the chain comes after conntrack
	}{
		{"no rules", nil, nil, false},
		{"a drop", [][]expr.Any{{&expr.Counter{}, drop}}, nil, true},
		{"a drop of all but some states", [][]expr.Any{{state, accept}, {drop}}, nil, true},
		{"the same as a policy", [][]expr.Any{{state, accept}}, &policy, true},
		{"a policy alone", nil, &policy, true},
		{"a jump", [][]expr.Any{{jump}}, nil, true},
		{"a target of iptables", [][]expr.Any{{&expr.Target{Name: "NFQUEUE"}}}, nil, true},
		{"a state and no drop", [][]expr.Any{{state, accept}}, nil, false},
		{"a map of verdicts", [][]expr.Any{{&expr.Payload{}, &expr.Lookup{IsDestRegSet: true, DestRegister: unix.NFT_REG_VERDICT}}}, nil, true},
	} {
		var rules []*nftables.Rule
		for _, es := range c.rules {
			rules = append(rules, &nftables.Rule{Exprs: es})
		}

		for _, at := range []struct {
			hook     *nftables.ChainHook
			priority nftables.ChainPriority
			want     bool
		}{
			{nftables.ChainHookPrerouting, -300, false}, {nftables.ChainHookOutput, -201, false}, {nftables.ChainHookPrerouting, -200, c.judges},
			{nftables.ChainHookOutput, 0, c.judges}, {nftables.ChainHookInput, -300, c.judges}, {nftables.ChainHookPostrouting, -300, c.judges},
		} {
			if got := mayRefuse(&nftables.Chain{Hooknum: at.hook, Priority: &at.priority, Policy: c.policy}, rules); got != at.want {
				t.Errorf("%s, at hook %d with priority %d: %v", c.what, *at.hook, at.priority, got)
			}
		}
	}
}
