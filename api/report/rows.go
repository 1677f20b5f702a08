package report

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"weft/internal/terminal"
)

// This file formats the tables that have a header.

// shortList joins the first few words, and counts the rest.
func shortList(words []string) string {
	const maxWords = 6
	if len(words) > maxWords {
		return fmt.Sprintf("%s,+%d", strings.Join(words[:maxWords], ","), len(words)-maxWords)
	}
	return strings.Join(words, ",")
}

// renderRows formats a table whose cells may hold untrusted text.
func renderRows(rows [][]string) string {
	var b strings.Builder
	for _, line := range terminal.Table(rows) {
		b.WriteString(OneLine(line) + "\n")
	}
	return b.String()
}

// tableWidth is the number of terminal columns that a table should fit into.
const tableWidth = 100

// roomAfter returns the width that is left for another column.
func roomAfter(rows [][]string) int {
	room := tableWidth
	for i := range rows[0] {
		// Columns are two spaces apart, and an empty cell is shown as a dash.
		room -= maxWidth(1, rows, func(row []string) string { return row[i] }) + 2
	}
	return room
}

// renderWithLists is renderRows with a last column of lists, which it shortens to the remaining width.
func renderWithLists(rows, lists [][]string) string {
	room := roomAfter(rows)
	for i, words := range lists {
		rows[i] = append(rows[i], fitList(words, room))
	}
	return renderRows(rows)
}

// fitList joins as many words as fit into width, but at least one, and counts the rest.
func fitList(words []string, width int) string {
	list := strings.Join(words, ",")
	// More than tableWidth words cannot fit, so the search starts there at most.
	for n := min(len(words)-1, tableWidth); n > 0 && utf8.RuneCountInString(list) > width; n-- {
		list = fmt.Sprintf("%s,+%d", strings.Join(words[:n], ","), len(words)-n)
	}
	return list
}

// anyContains reports whether a word occurs in one of some texts, in any case.
func anyContains(word string, texts ...string) bool {
	return strings.Contains(strings.ToLower(strings.Join(texts, "\n")), strings.ToLower(word))
}
