package foreign

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// foreignRule is what weft understands of another program's nftables rule, including those of iptables-nft. Conditions
// that are negated or unknown are left out, so the rule may match fewer packets than these fields do.
type foreignRule struct {
	in, out     string        // the required interface names, or their prefixes; empty: any
	inSet       string        // the set that must contain the incoming interface; empty: none
	sources     []sourceMatch // conditions on the IPv4 source address
	proto       uint8         // the required IP protocol; 0: any
	ports       [][2]uint16   // ranges of destination ports
	conditional bool          // it has any condition other than a rate limit, known or not
	action      action
}

// action is what a rule does with the packets that it matches.
type action int

const (
	actionNone    action = iota // continue with the next rule, or return to the calling chain
	actionAccept                // accept
	actionRefuse                // drop or reject
	actionSNAT                  // change the source address
	actionUnknown               // a jump, a queue, a verdict map or another target of iptables
)

// sourceMatch compares the first bytes of the source address, after applying the mask, if there is one.
type sourceMatch struct{ mask, value []byte }

// decodeRule reads a rule's expressions. Each condition loads a field, may mask it, and then compares it.
func decodeRule(r *nftables.Rule) (d foreignRule) {
	var field expr.Any // the expression that has loaded the register
	var mask []byte
	for _, e := range r.Exprs {
		switch x := e.(type) {
		case *expr.Counter, *expr.Log, *expr.Limit:
			continue
		case *expr.Verdict, *expr.Reject, *expr.Queue, *expr.Target, *expr.Masq, *expr.NAT:
			d.action = actionOf(e)
			continue
		case *expr.Bitwise:
			mask = x.Mask
		case *expr.Cmp:
			if x.Op == expr.CmpOpEq {
				d.require(field, mask, x.Data)
			}
		case *expr.Lookup:
			if m, ok := field.(*expr.Meta); ok && m.Key == expr.MetaKeyIIFNAME && !x.Invert {
				d.inSet = x.SetName
			}
			if x.IsDestRegSet && x.DestRegister == unix.NFT_REG_VERDICT {
				d.action = actionUnknown
			}
			field = nil
		case *expr.Match:
			if udp, ok := x.Info.(*xt.Udp); ok {
				d.ports = append(d.ports, udp.DstPorts)
			}
		default:
			field, mask = e, nil
		}
		d.conditional = true
	}
	return d
}

// require records that a field must have a value.
func (d *foreignRule) require(field expr.Any, mask, value []byte) {
	switch f := field.(type) {
	case *expr.Meta:
		name, _, _ := strings.Cut(string(value), "\x00")
		switch f.Key {
		case expr.MetaKeyIIFNAME:
			d.in = name
		case expr.MetaKeyOIFNAME:
			d.out = name
		case expr.MetaKeyL4PROTO:
			d.proto = value[0]
		}
	case *expr.Payload:
		switch {
		case f.Base == expr.PayloadBaseNetworkHeader && f.Offset == nft.Saddr && len(value) <= 4:
			d.sources = append(d.sources, sourceMatch{mask, value})
		case f.Base == expr.PayloadBaseNetworkHeader && f.Offset == 9 && len(value) == 1 && mask == nil: // ip protocol
			d.proto = value[0]
		case f.Base == expr.PayloadBaseTransportHeader && f.Offset == 2 && len(value) == 2 && mask == nil:
			port := binary.BigEndian.Uint16(value)
			d.ports = append(d.ports, [2]uint16{port, port})
		}
	}
}

func actionOf(e expr.Any) action {
	switch x := e.(type) {
	case *expr.Verdict:
		switch x.Kind {
		case expr.VerdictContinue, expr.VerdictReturn:
			return actionNone
		case expr.VerdictAccept:
			return actionAccept
		case expr.VerdictDrop:
			return actionRefuse
		}
	case *expr.Reject:
		return actionRefuse
	case *expr.Masq:
		return actionSNAT
	case *expr.NAT:
		if x.Type == expr.NATTypeSourceNAT {
			return actionSNAT
		}
	case *expr.Target:
		if x.Name == "REJECT" {
			return actionRefuse
		} else if isSourceNAT(x.Name) {
			return actionSNAT
		}
	}
	return actionUnknown
}

// matchesSource reports whether an IPv4 address meets the conditions on the source.
func (d foreignRule) matchesSource(source netip.Addr) bool {
	return !slices.ContainsFunc(d.sources, func(m sourceMatch) bool {
		addr := source.AsSlice()[:len(m.value)]
		for i := range min(len(addr), len(m.mask)) {
			addr[i] &= m.mask[i]
		}
		return !slices.Equal(addr, m.value)
	})
}

// namesUDPPort reports whether the rule applies to UDP and has a condition on the destination port that port meets.
func (d foreignRule) namesUDPPort(port uint16) bool {
	return (d.proto == 0 || d.proto == unix.IPPROTO_UDP) &&
		slices.ContainsFunc(d.ports, func(r [2]uint16) bool { return r[0] <= port && port <= r[1] })
}

// IsRefusal reports whether a rule drops or rejects without a condition.
func IsRefusal(r *nftables.Rule) bool {
	d := decodeRule(r)
	return d.action == actionRefuse && !d.conditional
}
