package underlay

import (
	"net/netip"
	"strings"
	"testing"
)

func TestFreeRange(t *testing.T) {
	for _, c := range []struct {
		taken string
		bits  int
		want  string
	}{
		{"", 12, "10.64.0.0/12"},
		{"0.0.0.0/0 0.0.0.0/1 10.40.0.0/20", 12, "10.64.0.0/12"},
		{"10.70.0.0/16 10.80.0.0/24", 12, "10.96.0.0/12"},
		{"10.0.0.0/8", 12, "172.16.0.0/12"},
		{"10.0.0.0/8 172.17.0.0/16", 12, "172.24.0.0/13"},
		{"10.0.0.0/8 172.16.0.0/12 192.168.0.0/16", 12, "100.64.0.0/12"},
		{"10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10", 12, "invalid Prefix"},
		{"192.168.48.0/24", 25, "10.64.0.0/25"},
		{"", 8, "10.128.0.0/9"},
	} {
		var taken []netip.Prefix
		for p := range strings.FieldsSeq(c.taken) {
			taken = append(taken, netip.MustParsePrefix(p))
		}
		if got, _ := freeRange(taken, c.bits); got.String() != c.want {
			t.Errorf("of length %d beside %q: %v, want %s", c.bits, c.taken, got, c.want)
		}
	}
}
