// Package abridge shortens the lists and quotations in messages, so that their length is bounded.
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

// Text truncates untrusted text for an error message.
func Text(s string) string {
	if len(s) > 40 {
		return s[:40] + "…"
	}
	return s
}

// maxMessage is several times the length of weft's longest message, in bytes.
const maxMessage = 4000

// Message bounds a message that may quote any amount of input. It cuts the middle, because the reason and the advice
// follow the quotation.
func Message(s string) string {
	if len(s) <= maxMessage {
		return s
	}
	const kept = 400 // at each end
	return strings.ToValidUTF8(fmt.Sprintf("%s[… %d bytes …]%s", s[:kept], len(s)-2*kept, s[len(s)-kept:]), "")
}
