package report

import (
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"weft/internal/abridge"
)

// Helpers for the text tables of `weft status` and `weft ps`. Scripts written for Weave Net parse them by column,
// so existing columns must not move: add new data at the end of a line, or on a line of its own.

// ShortContainer cuts a container ID to the 12 characters that `docker ps` and `podman ps` show. It returns other
// keys unchanged.
func ShortContainer(key string) string {
	id := key
	if isPluginKey(key) {
		id = strings.Split(key, ":")[1]
	}
	if len(id) == 64 && strings.Trim(id, "0123456789abcdef") == "" {
		return id[:12]
	}
	return key
}

// isPluginKey reports whether a key belongs to the CNI or netavark plugin: RUNTIME:ID:INTERFACE.
func isPluginKey(key string) bool {
	return strings.HasPrefix(key, "cni:") || strings.HasPrefix(key, "podman:")
}

// formatTime formats a time for the tables.
func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 -0700 MST") }

// padRight pads s to width characters, not bytes.
func padRight(s string, width int) string {
	return s + strings.Repeat(" ", max(0, width-utf8.RuneCountInString(s)))
}

// maxWidth returns the width of the widest cell, or least if that is greater.
func maxWidth[T any](least int, rows []T, cell func(T) string) int {
	for _, r := range rows {
		least = max(least, utf8.RuneCountInString(cell(r)))
	}
	return least
}

// OneLine removes line breaks and control characters, so that untrusted text cannot corrupt a table or the
// terminal.
func OneLine(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || r == '\t':
			return ' '
		case unicode.IsControl(r), unicode.Is(unicode.Bidi_Control, r):
			return -1
		}
		return r
	}, s)
}

// form writes "key: value" lines with right-aligned keys.
type form struct{ strings.Builder }

func (f *form) writeLine(key, format string, args ...any) {
	fmt.Fprintf(f, "%15s: %s\n", key, OneLine(abridge.Message(fmt.Sprintf(format, args...))))
}

// maxListed is how many items of a list get their own lines. It is enough for a range of TCP ports and one of UDP
// ports.
const maxListed = 512

// firstItems returns the items that a form lists. If it omits any, it writes a line that says so.
func firstItems[T any](f *form, what string, items []T) []T {
	if len(items) <= maxListed {
		return items
	}
	f.writeLine("Omitted", "%d of %d %s, which `weft report` lists", len(items)-maxListed, len(items), what)
	return items[:maxListed]
}

func (f *form) writeIfSet(key, value string) {
	if value != "" {
		f.writeLine(key, "%s", value)
	}
}

// countByState formats "3 (2 established, 1 failed)": the total, and the number in each state, in the given order. It
// omits the states without rows.
func countByState[T any](rows []T, state func(T) string, order []string) string {
	if len(rows) == 0 {
		return "0"
	}

	n := map[string]int{}
	for _, r := range rows {
		n[state(r)]++
	}

	var parts []string
	for _, s := range order {
		if n[s] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n[s], s))
		}
	}
	if len(parts) == 0 {
		return fmt.Sprint(len(rows))
	}
	return fmt.Sprintf("%d (%s)", len(rows), strings.Join(parts, ", "))
}
