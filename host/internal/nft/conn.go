package nft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// ListedChain is a chain with its rules.
type ListedChain struct {
	*nftables.Chain
	Rules []*nftables.Rule
}

// ReadChains reads the chains that are wanted, of all tables.
func ReadChains(conn *nftables.Conn, wanted func(*nftables.Chain) bool) (out []ListedChain, err error) {
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}

	for _, c := range chains {
		if !wanted(c) {
			continue
		}
		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			return nil, fmt.Errorf("list rules of chain %s: %w", c.Name, err)
		}
		out = append(out, ListedChain{c, rules})
	}
	return out, nil
}

// Generation returns the nftables ruleset generation, which each transaction increments.
func Generation() (uint32, error) {
	s, err := Open()
	if err != nil {
		return 0, err
	}
	defer s.Close()
	return s.Generation()
}

// Generation is like the function [Generation], but uses the owner's socket if there is one. Closing any netfilter
// socket after a transaction that deleted something waits for an RCU grace period, and blocks other programs'
// transactions meanwhile.
func (w *Writer) Generation() (uint32, error) {
	if w.owner == nil {
		return Generation()
	}
	return w.owner.Generation()
}

// Generation returns the ruleset's generation. Unlike a transaction, it fails immediately on a kernel without nftables.
func (s *Socket) Generation() (uint32, error) {
	s.prepareRequest()
	answer, err := s.netlinkConn.Execute(netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETGEN, Flags: netlink.Request},
		Data:   new(nl.Nfgenmsg).Serialize(),
	})
	if err != nil {
		return 0, fmt.Errorf("read the nftables generation: %w", err)
	}

	if len(answer) == 1 {
		if id, ok := GenerationOf(answer[0].Data); ok {
			return id, nil
		}
	}
	return 0, errors.New("read the nftables generation: malformed reply")
}

// GenerationOf decodes the generation in an NFT_MSG_NEWGEN message: NFTA_GEN_ID, the first attribute after a header of
// 4 bytes.
func GenerationOf(data []byte) (uint32, bool) {
	if len(data) < 12 || binary.NativeEndian.Uint16(data[6:]) != unix.NFTA_GEN_ID {
		return 0, false
	}
	return binary.BigEndian.Uint32(data[8:]), true
}
