package payload

import (
	"cmp"
	"net/netip"
	"testing"

	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
)

func TestOwnClaimsAreThoseNotWithdrawn(t *testing.T) {
	self, other := peer.ID{1}, peer.ID{2}
	claim := func(op Op, p netip.Prefix) oplog.Entry {
		return oplog.Entry{Kind: oplog.KindClaim, Payload: EncodeClaim(op, p)}
	}
	st := &mesh.State{Self: self, Logs: map[peer.ID][]oplog.Entry{
		self:  {claim(Set, someHost), claim(Set, someRange), claim(Delete, someRange)},
		other: {claim(Set, someSubnet), claim(Delete, someHost)},
	}}
	if got := OwnClaims(st); len(got) != 1 || !got[someHost] {
		t.Errorf("claims = %v, want only %v", got, someHost)
	}
}

// Each static record with a health check can be marked unhealthy alone, and still belongs to no container.
func TestCheckedRecordsStayStatic(t *testing.T) {
	a, b := NameKey{Name: "a.", Addr: someAddr}.Checked(), NameKey{Name: "a.", Addr: someAddr.Next()}.Checked()
	if a.Container == "" || a.Container == b.Container || a.Owner() != "" {
		t.Errorf("the placeholders are %q and %q, and the owner is %q", a.Container, b.Container, a.Owner())
	}
	if got := Unhealthy("c").Owner(); got != "c" {
		t.Errorf("the owner of a container's record is %q, want c", got)
	}
}

func TestRecordsDescribeThemselves(t *testing.T) {
	if got := (NameKey{Type: TypeSRV, Port: 80, Data: "b."}).Text(); got != "80 b." {
		t.Errorf("the text of an SRV record is %q", got)
	}
	if got := ProjectName("shop", "a.").Text(); got != "shop" {
		t.Errorf("the text of a project's name is %q", got)
	}
	if !InUse(someSubnet).IsInUse() || Subnet("c", someHost).IsInUse() || Unnamed(1).IsInUse() {
		t.Error("IsInUse does not single out the records of InUse")
	}
	if Stopped("c", "a.", someHost, false).Type != TypeStopped || Stopped("c", "a.", someHost, true).Type != TypeCompleted {
		t.Error("a completed container cannot be told from a stopped one")
	}
}

// Sorted sets are searched and compared, so values that differ in any field must not compare as equal.
func TestEveryFieldOrdersValues(t *testing.T) {
	checkAscending(t, NameKey{}, NameKey{Data: "x"}, NameKey{Port: 1}, NameKey{Type: 1}, NameKey{Container: "c"},
		NameKey{Addr: someAddr}, NameKey{Name: "a."})
	checkAscending(t, Holder{}, Holder{Pod: "p"}, Holder{ID: [8]byte{1}}, Holder{Addr: someAddr})
	checkAscending(t, DualStack{}, DualStack{Except: true}, DualStack{Prefix: someSubnet})
	checkAscending(t, Role{}, Role{Addr: someAddr}, Role{Kind: RoleGuarded})
	checkAscending(t, Route{someSubnet, ""}, Route{someSubnet, "a"}, Route{someRange, ""})
	checkAscending(t, TagPart{}, TagPart{Data: "x"}, TagPart{Index: 1}, TagPart{Count: 1}, TagPart{Digest: [8]byte{1}},
		TagPart{Container: "c"})
	checkAscending(t, Copy{Container: "a"}, Copy{Container: "b"})
}

func checkAscending[T interface{ Compare(T) int }](t *testing.T, values ...T) {
	t.Helper()
	for i, a := range values {
		for j, b := range values {
			if got := a.Compare(b); cmp.Compare(got, 0) != cmp.Compare(i, j) {
				t.Errorf("%+v compared with %+v is %d", a, b, got)
			}
		}
	}
}
