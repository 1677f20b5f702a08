package foreign

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// ruleMessage encodes expressions as the kernel lists a rule.
func ruleMessage(t testing.TB, exprs ...expr.Any) []byte {
	t.Helper()
	rule := netlink.NewAttributeEncoder()
	rule.Nested(unix.NFTA_RULE_EXPRESSIONS, func(list *netlink.AttributeEncoder) error {
		for _, e := range exprs {
			list.Do(unix.NFTA_LIST_ELEM, func() ([]byte, error) { return expr.Marshal(unix.NFPROTO_IPV4, e) })
		}
		return nil
	})
	b, err := rule.Encode()
	if err != nil {
		t.Fatal(err)
	}
	return append(make([]byte, 4), b...)
}

func TestTruncatedRuleIsUnknown(t *testing.T) {
	message := ruleMessage(t, slices.Concat(nft.Iif("eth0").Exprs, nft.Accept.Exprs)...)
	if d := decodeRule(parseRule(nftables.TableFamilyIPv4, message)); d.inName != "eth0" || d.action != actionAccept {
		t.Errorf("the whole rule is %+v", d)
	}
	if d := decodeRule(parseRule(nftables.TableFamilyIPv4, message[:len(message)-8])); d.action != actionUnknown {
		t.Errorf("the truncated rule is %+v", d)
	}
}

func FuzzParseRule(f *testing.F) {
	f.Add(ruleMessage(f, slices.Concat(nft.Iif("eth0").Exprs, nft.Jump("more").Exprs)...))
	f.Add(ruleMessage(f, slices.Concat(nft.Established().Exprs, nft.AddrIn(nft.Saddr, "allowed").Exprs, nft.Drop.Exprs)...))
	f.Fuzz(func(t *testing.T, message []byte) {
		if r := parseRule(nftables.TableFamilyIPv4, message); slices.Contains(r.Exprs, nil) {
			t.Errorf("an expression is nil: %v", r.Exprs)
		}
	})
}

func TestNamedAddressSetsAreNeverRead(t *testing.T) {
	address := &expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: nft.Saddr, Len: 4}
	port := &expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}
	link := &expr.Meta{Key: expr.MetaKeyIIFNAME}

	for _, test := range []struct {
		what, set string
		key       []expr.Any
		read      bool
	}{
		{"addresses", "allowed", []expr.Any{address}, false},
		{"an address and a port", "allowed", []expr.Any{address, port}, false},
		{"an interface and an address", "allowed", []expr.Any{link, address}, false},
		{"literal addresses", "__set0", []expr.Any{address}, true},
		{"interfaces", "allowed", []expr.Any{link}, true},
		{"ports, after a condition on the address", "allowed", []expr.Any{address, &expr.Cmp{}, port}, true},
	} {
		rule := &nftables.Rule{Exprs: slices.Concat(test.key, []expr.Any{&expr.Lookup{SetName: test.set}}, nft.Accept.Exprs)}
		read := false
		conn, _ := nftables.New(nftables.WithTestDial(func([]netlink.Message) ([]netlink.Message, error) {
			read = true
			return nil, unix.ENOENT
		}))

		p := packet{inName: "weft", source: netip.MustParsePrefix("10.32.0.0/12"), proto: unix.IPPROTO_TCP, port: 9}
		p.evaluateRule(rule, newNFTTable(conn, &nftables.Table{Name: "site"}))
		if read != test.read {
			t.Errorf("%s: read = %t", test.what, read)
		}
	}
}
