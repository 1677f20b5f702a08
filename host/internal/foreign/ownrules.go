package foreign

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
)

// Administrators give their own rules the comment "weft" too, as when they open its port. So a rule is weft's only if
// it also has a form that some release writes.

// The comments of weft's rules in tables that it does not own.
const (
	AcceptComment = "weft" // on every rule
	// reservedComment must follow AcceptComment on every rule that ownForms does not match, so that the rule is removed
	// after a rollback too.
	reservedComment = "weft-owned"
)

// ownForms matches the forms that releases have written, as describeRule spells them. Addresses have no mask.
var ownForms = regexp.MustCompile(`^(` + strings.Join([]string{
	`FORWARD( -i weft(wg)?( -o [^ +]+)?|( -i [^ +]+)? -o weft(wg)?| -[io] wefthost) -j ACCEPT`,
	`DOCKER-USER( -i weft\+ -o weft\+| -i weft(wg)? -o [^ +]+| -i [^ +]+ -o weft(wg)?) -j RETURN`,
	`INPUT -d 169\.254\.53\.1 -i weft -p icmp -j ACCEPT`,
	`INPUT -d (169\.254\.53\.1|[\d.]+ -i weft) -p (tcp|udp) --dport \d+ -j ACCEPT`,
	`OUTPUT -s (169\.254\.53\.1|[\d.]+ -o weft) -p (tcp|udp) --sport \d+ -j ACCEPT`,
	`OUTPUT -d 169\.254\.53\.3 -o wefthost -j ACCEPT`,
	`(INPUT -d \S+:\S* -i|OUTPUT -s \S+:\S* -o) weftwg -j ACCEPT`,
}, "|") + `)$`)

// interfaceOption matches the interface in a description.
var interfaceOption = regexp.MustCompile(`( -[io]) \S+`)

// OwnRules returns a function that reports whether one of a chain's rules is weft's. Such a rule has reservedComment,
// or AcceptComment and one of the forms in ownForms.
func OwnRules(chain nft.ListedChain) func(*nftables.Rule) bool {
	own := map[*nftables.Rule]bool{}
	candidates := map[*nftables.Rule]string{}
	hasCandidate := map[string]bool{}
	// First describe all the candidates, because the decision about one can depend on another.
	for _, r := range chain.Rules {
		comments := commentsOf(r)
		own[r] = slices.Contains(comments, reservedComment)
		if slices.Contains(comments, AcceptComment) && !own[r] {
			candidates[r] = describeRule(chain.Name, r)
			hasCandidate[candidates[r]] = true
		}
	}

	for r, text := range candidates {
		// The rule for a DNS listener on another interface looks like any rule that opens a port. But weft always
		// writes a copy of it for its bridge.
		onBridge := interfaceOption.ReplaceAllString(text, "$1 "+linkname.Bridge)
		isListener := strings.Contains(text, "port ") && hasCandidate[onBridge] && ownForms.MatchString(onBridge)
		own[r] = isListener || ownForms.MatchString(text)
	}
	return func(r *nftables.Rule) bool { return own[r] }
}

func commentsOf(r *nftables.Rule) (comments []string) {
	for _, e := range r.Exprs {
		if m, ok := e.(*expr.Match); ok {
			if c, ok := m.Info.(*xt.Comment); ok {
				comments = append(comments, string(*c))
			}
		}
	}
	return comments
}

// describeRule spells a rule much as `iptables -S` does, with a question mark for anything that weft never writes.
// iptables-restore reorders the conditions and encodes some of them differently, which does not change the result.
func describeRule(chain string, r *nftables.Rule) string {
	// A native condition is a load followed by a comparison, whereas a match extension is a single expression.
	options := map[string]string{}
	var loaded expr.Any
	for _, e := range r.Exprs {
		option, value := "?", ""
		switch x := e.(type) {
		case *expr.Counter:
			continue
		case *expr.Meta, *expr.Payload:
			loaded = e
			continue
		case *expr.Cmp:
			if x.Op == expr.CmpOpEq && len(x.Data) > 0 {
				option, value = describeComparison(loaded, x.Data)
			}
		case *expr.Match:
			if x.Name == "comment" {
				continue
			}
			option, value = describePorts(x.Info)
		case *expr.Verdict:
			option = "-j"
			value = map[expr.VerdictKind]string{expr.VerdictAccept: "ACCEPT", expr.VerdictReturn: "RETURN"}[x.Kind]
		}
		options[option] = value
	}

	// The options are written in a fixed order.
	text := chain
	for _, option := range []string{"-s", "-d", "-i", "-o", "-p", "--sport", "--dport", "?", "-j"} {
		if value, ok := options[option]; ok {
			text += " " + option + " " + value
		}
	}
	return text
}

// describeComparison returns the option of iptables, and its value, for a comparison of a loaded field with data. The
// option is "?" for a field that weft's rules never compare.
func describeComparison(field expr.Any, data []byte) (option, value string) {
	if isProtocol(field) {
		names := map[byte]string{unix.IPPROTO_ICMP: "icmp", unix.IPPROTO_TCP: "tcp", unix.IPPROTO_UDP: "udp"}
		return "-p", names[data[0]]
	}

	switch f := field.(type) {
	case *expr.Meta:
		option = map[expr.MetaKey]string{expr.MetaKeyIIFNAME: "-i", expr.MetaKeyOIFNAME: "-o"}[f.Key]
		// A name without a NUL matches as a prefix, which iptables writes with a plus sign.
		name, _, exact := strings.Cut(string(data), "\x00")
		value = name
		if !exact {
			value += "+"
		}
	case *expr.Payload:
		addr, isAddr := netip.AddrFromSlice(data)
		if f.Base == expr.PayloadBaseNetworkHeader && isAddr {
			option = map[uint32]string{nft.Saddr: "-s", nft.Saddr6: "-s", nft.Daddr: "-d", nft.Daddr6: "-d"}[f.Offset]
			value = addr.String()
		} else if f.Base == expr.PayloadBaseTransportHeader && len(data) == 2 {
			option = map[uint32]string{0: "--sport", 2: "--dport"}[f.Offset]
			value = fmt.Sprint(binary.BigEndian.Uint16(data))
		}
	}
	return cmp.Or(option, "?"), value
}

// describePorts returns the option of iptables for a TCP or UDP match extension that requires one port and nothing
// else. For any other extension, the option is "?".
func describePorts(info xt.InfoAny) (option, value string) {
	// from and to are the ranges of source and destination ports. They stay zero if the match has another condition.
	var from, to [2]uint16
	switch x := info.(type) {
	case *xt.Udp:
		if x.InvFlags == 0 {
			from, to = x.SrcPorts, x.DstPorts
		}
	case *xt.Tcp:
		if x.InvFlags == 0 && x.FlagsMask == 0 && x.Option == 0 {
			from, to = x.SrcPorts, x.DstPorts
		}
	}

	all := [2]uint16{0, math.MaxUint16}
	switch {
	case from == all && to[0] == to[1]:
		return "--dport", fmt.Sprint(to[0])
	case to == all && from[0] == from[1]:
		return "--sport", fmt.Sprint(from[0])
	}
	return "?", ""
}
