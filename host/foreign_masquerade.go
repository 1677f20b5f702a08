package host

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// MayMasquerade reports whether any source NAT rule, of nftables or either iptables, may apply to
// packets that leave this host from an IPv4 address. Conditions that it does not understand count as
// met, so false is certain.
func (h *Host) MayMasquerade(source netip.Addr) (bool, error) {
	chains, err := readChains(newNft(), func(c *nftables.Chain) bool {
		ipv4 := c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyINet
		return ipv4 && !isOwnTable(c.Table.Name) && (c.Hooknum == nil || c.Type == nftables.ChainTypeNAT)
	})
	if err != nil {
		return false, err
	}
	for _, c := range chains {
		if slices.ContainsFunc(c.rules, func(r *nftables.Rule) bool { return mayMasquerade(r.Exprs, source) }) {
			return true, nil
		}
	}
	// Asking for a legacy table creates it.
	names, err := os.ReadFile("/proc/thread-self/net/ip_tables_names")
	if errors.Is(err, fs.ErrNotExist) || err == nil && !slices.Contains(strings.Fields(string(names)), "nat") {
		return false, nil
	}
	t, readErr := readLegacy("nat")
	if err := errors.Join(err, readErr); err != nil {
		return false, fmt.Errorf("read table nat of iptables-legacy: %w", err)
	}
	return t.mayMasquerade(source), nil
}

// mayMasquerade evaluates a rule's conditions on the source address and the outgoing interface.
func mayMasquerade(rule []expr.Any, source netip.Addr) bool {
	var loaded []byte // the part of the source address that is in the register; nil: something else
	outgoing := false // the register has the name of the outgoing interface
	for _, e := range rule {
		switch x := e.(type) {
		case *expr.Payload:
			loaded, outgoing = nil, false
			if x.Base == expr.PayloadBaseNetworkHeader && x.Offset == saddr && x.Len <= 4 {
				loaded = source.AsSlice()[:x.Len]
			}
		case *expr.Bitwise:
			for i := range min(len(loaded), len(x.Mask)) {
				loaded[i] &= x.Mask[i]
			}
		case *expr.Cmp:
			name, _, _ := strings.Cut(string(x.Data), "\x00")
			if x.Op == expr.CmpOpEq &&
				(loaded != nil && !bytes.Equal(loaded, x.Data) || outgoing && isDockerBridge(name)) {
				return false
			}
		case *expr.Meta:
			loaded, outgoing = nil, x.Key == expr.MetaKeyOIFNAME
		case *expr.Masq:
			return true
		case *expr.NAT:
			return x.Type == expr.NATTypeSourceNAT
		case *expr.Target:
			return isSourceNAT(x.Name)
		default:
			loaded, outgoing = nil, false
		}
	}
	return false
}

func isSourceNAT(target string) bool {
	return target == "MASQUERADE" || target == "SNAT" || target == "NETMAP"
}

// mayMasquerade is Host.MayMasquerade for the nat table of iptables-legacy.
func (t *legacyTable) mayMasquerade(source netip.Addr) bool {
	const sourceMask, outgoing = 8, entryIn + 16 // offsets in struct ipt_ip
	const invertOutgoing, invertSource = 0x02, 0x08
	addr := binary.BigEndian.Uint32(source.AsSlice())
	for e := t.blob; len(e) >= entrySize; {
		target, next := binary.NativeEndian.Uint16(e[entryTarget:]), binary.NativeEndian.Uint16(e[entryTarget+2:])
		if int(next) > len(e) || next < entrySize || int(target)+targetSize > int(next) {
			return true // unknown format
		}
		_, name := standardTarget(e[target:next])
		link, _, _ := strings.Cut(string(e[outgoing:outgoing+16]), "\x00")
		inSubnet := addr&binary.BigEndian.Uint32(e[sourceMask:]) == binary.BigEndian.Uint32(e)
		leaves := e[entryInverse]&invertOutgoing != 0 || !isDockerBridge(link)
		if isSourceNAT(name) && leaves && inSubnet == (e[entryInverse]&invertSource == 0) {
			return true
		}
		e = e[next:]
	}
	return false
}
