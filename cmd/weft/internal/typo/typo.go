// Package typo suggests the name that a user probably meant by a misspelled command, flag or setting.
package typo

import (
	"slices"

	"github.com/spf13/cobra"
)

// Hint returns "did you mean x?" for the closest name, or "". It borrows cobra's command suggestions.
func Hint(typed string, names []string) string {
	all := new(cobra.Command)
	for _, n := range slices.Sorted(slices.Values(names)) {
		all.AddCommand(&cobra.Command{Use: n, Run: func(*cobra.Command, []string) {}})
	}

	// Try the smaller edit distance first. A word of one or two letters would be close to too many names.
	for distance := 1; len(typed) > 2 && distance <= 2; distance++ {
		all.SuggestionsMinimumDistance = distance
		if near := all.SuggestionsFor(typed); len(near) > 0 {
			return "did you mean " + near[0] + "?"
		}
	}
	return ""
}
