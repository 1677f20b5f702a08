package nft

import (
	"bytes"
	"slices"
	"testing"

	"github.com/google/nftables"
)

// Sets store only keys, so each must determine its element, including one that another program has added.
func TestPartsOfInvertsKeyOf(t *testing.T) {
	elements := []Element{
		{{Key: []byte{1, 2}}},
		{{Key: []byte{1}, KeyEnd: []byte{2}}},
		{{Key: []byte{1}, Val: []byte{2}}},
		{{Key: []byte{1}}, {Key: []byte{2}, IntervalEnd: true}},
		{{Key: []byte{0}, IntervalEnd: true}, {Key: []byte{1}}},
		{{Key: []byte{1}, Val: bytes.Repeat([]byte{'c'}, 268)}}, // a jump to a chain with the longest name
		{{}}, // a catch-all
	}
	samePart := func(a, b nftables.SetElement) bool {
		return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.KeyEnd, b.KeyEnd) && bytes.Equal(a.Val, b.Val) &&
			a.IntervalEnd == b.IntervalEnd
	}

	var keys []string
	for _, e := range elements {
		if got := PartsOf(KeyOf(e)); !slices.EqualFunc(got, e, samePart) {
			t.Errorf("%v was decoded as %v", e, got)
		}
		keys = append(keys, KeyOf(e))
	}
	if got := PartsOf(keys...); !slices.EqualFunc(got, slices.Concat(elements...), samePart) {
		t.Errorf("all keys were decoded as %v", got)
	}
}
