package addrspace

import (
	"testing"

	"weft/mesh"
)

func TestSoleMember(t *testing.T) {
	self, other := mesh.Target{State: "self"}, mesh.Target{State: "retrying"}
	for _, tc := range []struct {
		given []string
		ts    []mesh.Target
		want  bool
	}{
		{nil, nil, true},
		{[]string{"host1"}, nil, false}, // a forgotten target may have newer state
		{[]string{"host1"}, []mesh.Target{self}, true},
		{[]string{"host1", "host2"}, []mesh.Target{self, other}, false},
	} {
		if got := onlySelf(tc.given, tc.ts); got != tc.want {
			t.Errorf("onlySelf(%v, %+v) = %v, want %v", tc.given, tc.ts, got, tc.want)
		}
	}
}
