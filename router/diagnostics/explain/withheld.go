package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/api/doctor"
)

// This file explains what DNS withholds from a source. Options.Withheld asks the DNS server, which alone has the rules.

// withheldFromAll returns the addresses of other Compose projects that none of this host's sources gets for a name.
func (ex *Explainer) withheldFromAll(sources []end, name string) []netip.Addr {
	var lists [][]netip.Addr
	for _, s := range sources {
		addrs, _ := ex.opts.Withheld(s.addr, name)
		lists = append(lists, addrs)
	}
	return commonAddrs(lists)
}

// commonAddrs returns the addresses that are in all lists. It modifies the first.
func commonAddrs(lists [][]netip.Addr) []netip.Addr {
	if len(lists) == 0 {
		return nil
	}

	common := lists[0]
	for _, list := range lists[1:] {
		common = slices.DeleteFunc(common, func(a netip.Addr) bool { return !slices.Contains(list, a) })
	}
	return common
}

// explainFailedLookup returns a note if a name has running workloads, but DNS withholds all of them from this host's
// sources. A source has one end for each of its networks.
func (ex *Explainer) explainFailedLookup(sources []end, name string, targets []end) []doctor.Result {
	var reason, try string
	for _, source := range sources {
		otherProjects, isolated := ex.opts.Withheld(source.addr, name)
		for _, t := range targets {
			shared := source.sharesSubnetWith(t)
			switch {
			case t.service.Name != "" && len(t.service.Ready()) == 0: // its host is unreachable
			case shared && slices.Contains(otherProjects, t.addr):
				reason = "its Compose project has that name on its own network, so other projects do not answer for it"
				try = fmt.Sprintf("to reach the other project's, connect to %v", t.service)
			case shared:
				return nil
			// That a short name resolves only on the source's networks needs no note, because Docker does the same.
			case isolated && reason == "" && strings.Contains(name, "."):
				reason = "it is not on the network weft, and so gets only the names of its own networks"
				try = "connect it to " + t.networkName() + ", or to weft if it is a DNS forwarder"
			}
		}
	}

	if reason == "" {
		return nil
	}
	return []doctor.Result{{Note: true, Text: "the source cannot resolve " + name + ": " + reason, Try: try}}
}
