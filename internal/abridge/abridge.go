// Package abridge shortens the lists in messages, so that their length does not grow with the mesh.
package abridge

import (
	"fmt"
	"strings"
)

// List joins at most limit items with commas. If there are others, it appends separator and their number, as in
// "a, b and 3 more".
func List(items []string, limit int, separator string) string {
	if len(items) <= limit {
		return strings.Join(items, ", ")
	}
	return fmt.Sprintf("%s%s%d more", strings.Join(items[:limit], ", "), separator, len(items)-limit)
}
