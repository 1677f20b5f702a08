package foreign

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// The library fails a whole chain for one expression that it cannot decode, such as `ct original`. So this file lists
// the rules itself, and has the library decode each expression separately.

// opaqueExpr stands for an expression that weft does not interpret.
type opaqueExpr struct {
	expr.Notrack      // only makes it an expr.Any
	undecoded    bool // decoding has failed, so it may also be a verdict
}

// ReadChains reads the chains that are wanted, of all tables. Unlike [nft.ReadChains], it tolerates rules that cannot
// be decoded. Only weft's own rules can be written back.
func ReadChains(conn *nftables.Conn, wanted func(*nftables.Chain) bool) (out []nft.ListedChain, err error) {
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}

	for _, c := range chains {
		if !wanted(c) {
			continue
		}
		rules, err := readRules(c.Table, c.Name)
		if err != nil {
			return nil, err
		}
		out = append(out, nft.ListedChain{Chain: c, Rules: rules})
	}
	return out, nil
}

// isOthersIPv4Table reports whether a table belongs to another program, and is of a family that handles routed IPv4.
func isOthersIPv4Table(t *nftables.Table) bool {
	isIPv4 := t.Family == nftables.TableFamilyIPv4 || t.Family == nftables.TableFamilyINet
	return isIPv4 && !nft.IsOwnTable(t)
}

// readRules returns the handles and expressions of a chain's rules.
func readRules(table *nftables.Table, chain string) (rules []*nftables.Rule, err error) {
	messages, err := dumpRules(table, chain)
	if err != nil {
		return nil, fmt.Errorf("list rules of chain %s: %w", chain, err)
	}
	for _, m := range messages {
		rules = append(rules, parseRule(table.Family, m.Data))
	}
	return rules, nil
}

// dumpRules returns the netlink messages that describe a chain's rules, one for each.
func dumpRules(table *nftables.Table, chain string) ([]netlink.Message, error) {
	names := netlink.NewAttributeEncoder()
	names.String(unix.NFTA_RULE_TABLE, table.Name)
	names.String(unix.NFTA_RULE_CHAIN, chain)
	attributes, err := names.Encode()
	if err != nil {
		return nil, err
	}

	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := nft.Prepare(conn); err != nil {
		return nil, err
	}

	// The attributes follow a struct nfgenmsg, which has the table's family.
	return conn.Execute(netlink.Message{
		Header: netlink.Header{
			Type:  unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETRULE,
			Flags: netlink.Request | netlink.Dump,
		},
		Data: append([]byte{byte(table.Family), unix.NFNETLINK_V0, 0, 0}, attributes...),
	})
}

// parseRule decodes the body of an NFT_MSG_NEWRULE message, which the kernel limits to 32 KiB. What is malformed
// becomes an undecoded expression.
func parseRule(family nftables.TableFamily, message []byte) *nftables.Rule {
	const header = 4 // struct nfgenmsg
	r := new(nftables.Rule)
	attributes, err := attributesOf(message[min(header, len(message)):])
	list, listErr := netlink.UnmarshalAttributes(attributes[unix.NFTA_RULE_EXPRESSIONS])
	for _, element := range list {
		r.Exprs = append(r.Exprs, parseExpr(family, element.Data))
	}

	if handle := attributes[unix.NFTA_RULE_HANDLE]; len(handle) == 8 {
		r.Handle = binary.BigEndian.Uint64(handle)
	}
	if errors.Join(err, listErr) != nil {
		r.Exprs = append(r.Exprs, &opaqueExpr{undecoded: true})
	}
	return r
}

// parseExpr decodes one element of a rule's list of expressions. It returns an opaqueExpr for one that is of an unknown
// kind or malformed.
func parseExpr(family nftables.TableFamily, element []byte) (e expr.Any) {
	defer func() {
		// The library trusts the lengths of attributes, so it may panic.
		if recover() != nil {
			e = &opaqueExpr{undecoded: true}
		}
	}()

	attributes, err := attributesOf(element)
	if err != nil {
		return &opaqueExpr{undecoded: true}
	}
	data := attributes[unix.NFTA_EXPR_DATA]
	e = newExpr(unix.ByteSliceToString(attributes[unix.NFTA_EXPR_NAME]))
	if e == nil {
		return &opaqueExpr{}
	}

	err = expr.Unmarshal(byte(family), data, e)
	// The kernel has no separate expression for a verdict: it is an immediate value for the verdict register.
	if i, ok := e.(*expr.Immediate); ok && err == nil && i.Register == unix.NFT_REG_VERDICT {
		e = &expr.Verdict{}
		err = expr.Unmarshal(byte(family), data, e)
	}
	if err != nil {
		return &opaqueExpr{undecoded: true}
	}
	return e
}

// attributesOf returns the values of netlink attributes by type.
func attributesOf(b []byte) (map[uint16][]byte, error) {
	all, err := netlink.UnmarshalAttributes(b)
	values := make(map[uint16][]byte, len(all))
	for _, a := range all {
		values[a.Type&^(netlink.Nested|netlink.NetByteOrder)] = a.Data
	}
	return values, err
}

// newExpr returns an empty expression of the kernel's name, or nil for one that this package does not interpret.
func newExpr(name string) expr.Any {
	switch name {
	case "bitwise":
		return &expr.Bitwise{}
	case "cmp":
		return &expr.Cmp{}
	case "counter":
		return &expr.Counter{}
	case "ct":
		return &expr.Ct{}
	case "immediate":
		return &expr.Immediate{}
	case "limit":
		return &expr.Limit{}
	case "log":
		return &expr.Log{}
	case "lookup":
		return &expr.Lookup{}
	case "masq":
		return &expr.Masq{}
	case "match":
		return &expr.Match{}
	case "meta":
		return &expr.Meta{}
	case "nat":
		return &expr.NAT{}
	case "payload":
		return &expr.Payload{}
	case "queue":
		return &expr.Queue{}
	case "range":
		return &expr.Range{}
	case "reject":
		return &expr.Reject{}
	case "target":
		return &expr.Target{}
	}
	return nil
}
