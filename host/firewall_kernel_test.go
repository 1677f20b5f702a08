package host

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"weft/host/internal/nft"
)

func TestCheckKernel(t *testing.T) {
	h := newTestHost(t)
	h.in(func() {
		if err := h.h.CheckKernel(); err != nil {
			t.Error(err)
		}
		if ForbidsRewrites() {
			t.Error("rewrites count as forbidden outside a user namespace")
		}
	})
	if left := h.sh("nft list tables"); left != "" {
		t.Errorf("the kernel check left tables behind: %s", left)
	}
}

// Each case puts something that no kernel supports into the base rules.
func TestCheckKernelNamesWhatIsMissing(t *testing.T) {
	last := func(e expr.Any) func(*nft.Table) {
		return func(t *nft.Table) {
			c := &t.Chains[len(t.Chains)-1]
			c.Rules = append(c.Rules, nft.NewRule("", nft.Iif(Bridge), nft.Match{Exprs: []expr.Any{e}}))
		}
	}
	noSuchHook := func(t *nft.Table) { t.Chains[0].Hook = nftables.ChainHookRef(30) }
	badSet := func(t *nft.Table) { t.Sets[0].Types = slices.Repeat([]nftables.SetDatatype{nftables.TypeIP6Addr}, 5) }

	h := newTestHost(t)
	for want, c := range map[string]struct {
		family nftables.TableFamily
		spoil  func(*nft.Table)
	}{
		"CONFIG_NF_TABLES_INET":         {nftables.TableFamilyINet, noSuchHook},
		"CONFIG_NF_TABLES_BRIDGE":       {nftables.TableFamilyBridge, noSuchHook},
		"concatenated ranges":           {nftables.TableFamilyINet, badSet},
		"module nft_ct":                 {nftables.TableFamilyINet, last(&expr.Ct{Key: 200, Register: nft.Reg1})},
		"module nft_reject_inet":        {nftables.TableFamilyINet, last(&expr.Reject{Type: 200})},
		"*expr.Meta in table inet weft": {nftables.TableFamilyINet, last(nft.Meta(200, nft.Reg1))},
		"module nft_meta_bridge":        {nftables.TableFamilyBridge, last(nft.Meta(200, nft.Reg1))},
	} {
		base := baseConfig()
		tables := base.mainTables(nil)
		i := slices.IndexFunc(tables, func(t nft.Table) bool { return t.Family == c.family && t.Suffix == "" })
		c.spoil(&tables[i])

		var err error
		h.in(func() { err = checkTables(tables) })
		if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), want) {
			t.Errorf("the check returns %v, want an error that names %q", err, want)
		}
	}
}

func TestLacksRules(t *testing.T) {
	h := newTestHost(t)
	for _, step := range []struct {
		change string
		lacks  bool
	}{
		{"add table inet weft; add table bridge weft", true},
		{"add chain inet weft forward; add table bridge other; add chain bridge other forward", true},
		{"add chain bridge weft forward", false},
		{"delete table inet weft", true},
	} {
		h.run("nft", step.change)
		h.in(func() {
			if LacksRules() != step.lacks {
				t.Errorf("after %q, LacksRules returns %t", step.change, !step.lacks)
			}
		})
	}
}
