package host

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// A container that forwards for others, such as a VPN server, sends packets with their source addresses. The bridge
// drops those, and the kernel records them in a bounded set, so that the router can name the container.
const (
	setSpoofed = "spoofed" // (port, source)
	maxSpoofed = 256

	// SpoofRetention is how long Spoofed lists a source after its last packet.
	SpoofRetention = 2 * time.Minute

	// spoofedSource is the reason under which Dropped counts those packets.
	spoofedSource = "spoofed source address"
)

func spoofedSet() nft.Set {
	return nft.Set{
		Name:    setSpoofed,
		Types:   []nftables.SetDatatype{nftables.TypeIFName, nftables.TypeIPAddr},
		Dynamic: true,
		Size:    maxSpoofed,
		Timeout: SpoofRetention,
	}
}

// dropSpoofed returns the rules that record and drop the IPv4 unicast frames that no earlier rule has accepted. The
// drop is a separate rule, because the kernel abandons a rule whose set is full.
func dropSpoofed() []nft.Rule {
	ipv4 := nft.Match{Needs: []string{"frame ip"}}
	record := nft.MatchOf(
		nft.Meta(expr.MetaKeyIIFNAME, nft.Reg1),
		nft.Network(nft.Saddr, 4, nft.Reg2),
		&expr.Dynset{SrcRegKey: nft.Reg1, SetName: setSpoofed, Operation: unix.NFT_DYNSET_OP_UPDATE})
	return []nft.Rule{
		nft.NewRule("", fromContainerPort, nft.UnicastFrame(), ipv4, record),
		nft.NewRule(spoofedSource, fromContainerPort, nft.UnicastFrame(), ipv4, nft.Drop),
	}
}

// Spoofed returns the IPv4 source addresses of the packets that containers were not allowed to send within
// SpoofRetention, by [VethName] and in no particular order. That can include a container's own address, if it sent
// before Apply had seen it. Spoofed does not wait for Apply.
func (h *Host) Spoofed() (map[string][]netip.Addr, error) {
	table := nft.Table{Family: nftables.TableFamilyBridge}.ID()
	elements, err := nft.NewConn().GetSetElements(&nftables.Set{Table: table, Name: setSpoofed})
	if err != nil {
		return nil, fmt.Errorf("list set %s: %w", setSpoofed, err)
	}

	sources := map[string][]netip.Addr{}
	for _, e := range elements {
		if len(e.Key) == unix.IFNAMSIZ+4 {
			name := unix.ByteSliceToString(e.Key[:unix.IFNAMSIZ])
			sources[name] = append(sources[name], addrOf(e.Key[unix.IFNAMSIZ:]))
		}
	}
	return sources, nil
}
