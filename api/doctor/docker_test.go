package doctor

import (
	"slices"
	"testing"
)

// Networks that share a subnet on purpose are no fault, however many there are.
func TestOmittedPassesAreNoProblem(t *testing.T) {
	f := healthy()
	f.Networks.Shared = slices.Repeat([]string{"two networks share a subnet"}, maxListed+1)
	if results := Examine(f); Problems(results) > 0 {
		t.Errorf("want no problem:\n%s", Render(results))
	}
}
