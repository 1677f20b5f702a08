package terminal

import (
	"cmp"
	"strings"
	"unicode/utf8"
)

// Table returns a line for each row, with columns that are two spaces apart and a dash for an empty cell. All rows
// must have the same number of cells. It does not escape them.
func Table(rows [][]string) (lines []string) {
	if len(rows) == 0 {
		return nil
	}

	// A column is as wide as its widest cell, in characters, and at least as wide as the dash.
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], 1, utf8.RuneCountInString(cell))
		}
	}

	for _, row := range rows {
		line := ""
		for i, cell := range row {
			cell = cmp.Or(cell, "-")
			line += cell + strings.Repeat(" ", widths[i]+2-utf8.RuneCountInString(cell))
		}
		lines = append(lines, strings.TrimRight(line, " "))
	}
	return lines
}
