package testenv

import (
	"slices"
	"testing"
)

func TestSeeds(t *testing.T) {
	for _, c := range []struct {
		seed, seeds string
		want        []uint64
	}{
		{"", "", []uint64{1, 2, 3}},
		{"7", "", []uint64{7}},
		{"", "2", []uint64{1, 2}},
		{"7", "2", []uint64{7, 8}},
	} {
		t.Setenv("WEFT_SEED", c.seed)
		t.Setenv("WEFT_SEEDS", c.seeds)
		if got := Seeds(t, 3); !slices.Equal(got, c.want) {
			t.Errorf("Seeds with WEFT_SEED=%q WEFT_SEEDS=%q = %v, want %v", c.seed, c.seeds, got, c.want)
		}
	}
}
