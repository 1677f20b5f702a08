package foreign

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
)

// MayMasquerade reports whether any source NAT rule, of nftables or either iptables, may apply to
// packets that leave this host from an IPv4 address. Conditions that it does not understand count as
// met, so false is certain.
func MayMasquerade(source netip.Addr) (bool, error) {
	// Jumps are not followed. Instead, every chain without a hook counts as one that a NAT chain may lead to.
	chains, err := ReadChains(nft.NewConn(), func(c *nftables.Chain) bool {
		return isOthersIPv4Table(c.Table) && (c.Hooknum == nil || c.Type == nftables.ChainTypeNAT)
	})
	if err != nil {
		return false, err
	}
	for _, c := range chains {
		for _, r := range c.Rules {
			decoded := decodeRule(r)
			mayTranslate := decoded.action == actionSNAT || (decoded.undecoded && decoded.action == actionUnknown)
			// A rule for packets into one of Docker's bridges does not concern those that leave the host.
			if mayTranslate && decoded.matchesSource(source) && !linkname.IsDockerBridge(decoded.outName) {
				return true, nil
			}
		}
	}

	legacy, err := legacyNAT()
	return legacy != nil && legacy.mayMasquerade(source), err
}

// legacyNAT returns the IPv4 table nat of iptables-legacy, or nil if there is none.
func legacyNAT() (*legacyTable, error) {
	// Reading a table would create it, so check first that it exists.
	names, err := os.ReadFile("/proc/thread-self/net/ip_tables_names")
	lacksNAT := err == nil && !slices.Contains(strings.Fields(string(names)), "nat")
	if errors.Is(err, fs.ErrNotExist) || lacksNAT {
		return nil, nil
	}

	t, readErr := readLegacyOf("nat", false)
	if err := errors.Join(err, readErr); err != nil {
		return nil, fmt.Errorf("read table nat of iptables-legacy: %w", err)
	}
	return t, nil
}

func isSourceNAT(target string) bool {
	return target == "MASQUERADE" || target == "SNAT" || target == "NETMAP"
}

// mayMasquerade reports whether a source NAT rule in t, which is the IPv4 nat table, may apply to packets that leave
// this host from source. It evaluates only the rules' source address and outgoing interface.
func (t *legacyTable) mayMasquerade(source netip.Addr) bool {
	const sourceMask, outgoing = 8, entryIn + 16 // offsets in struct ipt_ip
	const invertOutgoing, invertSource = 0x02, 0x08

	addr := binary.BigEndian.Uint32(source.AsSlice())
	for e := t.blob; len(e) >= entrySize; {
		// An entry states where its target starts, and its own length.
		target, next := binary.NativeEndian.Uint16(e[entryTarget:]), binary.NativeEndian.Uint16(e[entryTarget+2:])
		if int(next) > len(e) || next < entrySize || int(target)+targetSize > int(next) {
			return true // unknown format
		}

		// The entry begins with the source address that it requires. Either condition may be inverted.
		_, name := parseTarget(e[target:next])
		link, _, _ := strings.Cut(string(e[outgoing:outgoing+16]), "\x00")
		inSubnet := addr&binary.BigEndian.Uint32(e[sourceMask:]) == binary.BigEndian.Uint32(e)
		mayLeaveHost := e[entryInverse]&invertOutgoing != 0 || !linkname.IsDockerBridge(link)
		matchesSource := inSubnet == (e[entryInverse]&invertSource == 0)
		if isSourceNAT(name) && mayLeaveHost && matchesSource {
			return true
		}
		e = e[next:]
	}
	return false
}
