package host

import (
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
	"weft/host/internal/rtnl"
)

// With br_netfilter, the forward chain also sees the frames that other bridges switch between their ports. Virtual
// machines there may use addresses of the mesh's range, although the host has no route to them.

// setBridges holds the name of each other bridge twice, because nftables cannot compare two fields with each other.
const setBridges = "bridges"

// otherBridges returns the sorted names of the bridges that are neither weft's nor Docker's.
func otherBridges() (names []string, err error) {
	// The kernel selects the bridges, because listing every container's interface is slow.
	onlyBridges := nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
	onlyBridges.AddRtAttr(nl.IFLA_INFO_KIND, nl.ZeroTerminated("bridge"))
	links, err := rtnl.DumpLinks(nl.NewIfInfomsg(unix.AF_UNSPEC), onlyBridges)
	if err != nil {
		return nil, fmt.Errorf("list bridges: %w", err)
	}

	for _, l := range links {
		// Until the bridge module is loaded, the kernel ignores the filter.
		if name := l.Attrs().Name; l.Type() == "bridge" && name != Bridge && !linkname.IsDockerBridge(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// guestBridgeSets returns the set that acceptBridgedGuests needs, if any.
func (c *Config) guestBridgeSets() []nft.Set {
	if len(c.otherBridges) == 0 {
		return nil
	}
	set := nft.NewSet(setBridges, false, nftables.TypeIFName, nftables.TypeIFName)
	for _, name := range c.otherBridges {
		set.Put(nftables.SetElement{Key: slices.Concat(nft.IfName(name), nft.IfName(name))})
	}
	return []nft.Set{set}
}

// acceptBridgedGuests returns the rule that accepts a packet that leaves by the bridge on which it has arrived. It
// excepts the mesh addresses of local containers, because a container accepts those on any of its interfaces.
func (c *Config) acceptBridgedGuests() []nft.Rule {
	if len(c.otherBridges) == 0 {
		return nil
	}

	sameBridge := nft.MatchOf(
		nft.Meta(expr.MetaKeyIIFNAME, nft.Reg1), nft.Meta(expr.MetaKeyOIFNAME, nft.Reg2), nft.Lookup(setBridges))
	notLocal := pairNotIn(nft.Daddr, nft.Daddr, setLocal)
	return []nft.Rule{nft.NewRule("guests of another bridge", sameBridge, notLocal, nft.Accept)}
}
