package foreign

import (
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"weft/host/internal/linkname"
)

// DockerUser is the chain that Docker reserves for the administrator's rules.
const DockerUser = "DOCKER-USER"

// IsIptables reports whether a chain is one of those of iptables-nft into which weft inserts accept rules.
func IsIptables(c *nftables.Chain) bool {
	return c.Table.Name == "filter" && c.Hooknum != nil &&
		(c.Name == "FORWARD" || c.Name == "INPUT" || c.Name == "OUTPUT") &&
		(c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyIPv6)
}

// isOtherIptables reports whether a chain is built into iptables-nft's raw, mangle or security table.
// A rule added to it with nft could make iptables reject the table.
func isOtherIptables(c *nftables.Chain) bool {
	return slices.Contains([]string{"raw", "mangle", "security"}, c.Table.Name) &&
		slices.Contains([]string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT"}, c.Name) &&
		c.Table.Family != nftables.TableFamilyINet
}

// IsDockerUser reports whether a chain is DOCKER-USER of iptables-nft, which Docker puts ahead of all rules in FORWARD.
func IsDockerUser(c *nftables.Chain) bool {
	return c.Table.Name == "filter" && c.Name == DockerUser &&
		(c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyIPv6)
}

// EntersDockerUser reports whether a rule sends every packet to DOCKER-USER.
func EntersDockerUser(r *nftables.Rule) bool {
	return hasNoCondition(r) && slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		v, ok := e.(*expr.Verdict)
		return ok && v.Chain == DockerUser
	})
}

// LeavesMesh reports whether a rule matches packets from one of weft's interfaces to a named one that is not weft's.
func LeavesMesh(exprs []expr.Any) bool {
	d := decodeRule(&nftables.Rule{Exprs: exprs})
	return strings.HasPrefix(d.inName, linkname.Prefix) &&
		d.outName != "" && !strings.HasPrefix(d.outName, linkname.Prefix)
}

// MayDrop reports whether a rule drops or rejects some packets, or leaves that to another chain or program.
func MayDrop(r *nftables.Rule) bool {
	a := decodeRule(r).action
	return a == actionRefuse || a == actionUnknown
}
