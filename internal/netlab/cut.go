package netlab

import (
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Cut silently drops all frames between a and b, in both directions. The links stay up.
func (l *Lab) Cut(a, b *Host) error {
	return l.cabling.setCuts(true, direction{a.cable, b.cable}, direction{b.cable, a.cable})
}

// CutOneWay drops all frames that from sends to to.
func (l *Lab) CutOneWay(from, to *Host) error {
	return l.cabling.setCuts(true, direction{from.cable, to.cable})
}

// Heal removes cuts and impairments between a and b, in both directions.
func (l *Lab) Heal(a, b *Host) error {
	if err := l.cabling.setCuts(false, direction{a.cable, b.cable}, direction{b.cable, a.cable}); err != nil {
		return err
	}
	return l.Impair(a, b, Impairment{})
}

func (c *cabling) setCuts(cut bool, directions ...direction) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, dir := range directions {
		if dir.from == dir.to {
			return fmt.Errorf("cut %s off itself: want two hosts", dir.from.host.name)
		}
	}

	for _, dir := range directions {
		if cut {
			c.cut[dir] = true
		} else {
			delete(c.cut, dir)
		}
	}
	return c.applyCutsLocked()
}

// applyCutsLocked makes the switch's firewall say what c.cut says, in one
// transaction. Ports go by the names that the bridge knows, so it must be
// called again when those change.
func (c *cabling) applyCutsLocked() error {
	// The socket is opened only by Flush, which runs in the switch's namespace.
	nft, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables of switch: %w", err)
	}

	table := &nftables.Table{Family: nftables.TableFamilyBridge, Name: "netlab"}
	// The table is added first, because deleting a missing table would be an error.
	nft.AddTable(table)
	nft.DelTable(table)

	if len(c.cut) > 0 {
		nft.AddTable(table)
		accept := nftables.ChainPolicyAccept
		chain := nft.AddChain(&nftables.Chain{
			Name:     "cuts",
			Table:    table,
			Type:     nftables.ChainTypeFilter,
			Hooknum:  nftables.ChainHookForward,
			Priority: nftables.ChainPriorityFilter,
			Policy:   &accept,
		})
		for dir := range c.cut {
			nft.AddRule(&nftables.Rule{
				Table: table,
				Chain: chain,
				Exprs: []expr.Any{
					&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
					&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: linkName(dir.from.bridgePort())},
					&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1},
					&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: linkName(dir.to.bridgePort())},
					&expr.Verdict{Kind: expr.VerdictDrop},
				},
			})
		}
	}

	if err := c.space.do(nft.Flush); err != nil {
		return fmt.Errorf("cut cables: %w", err)
	}
	return nil
}

// linkName is a link's name as nftables compares it: padded with zeros.
func linkName(name string) []byte {
	b := make([]byte, unix.IFNAMSIZ)
	copy(b, name)
	return b
}
