// Package terminal keeps untrusted text, such as an image's labels, from controlling the terminal that shows it,
// aligns tables and wraps text.
package terminal

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

func isUnsafe(r rune) bool {
	isControl := unicode.IsControl(r) && r != '\n' && r != '\t'
	return isControl || unicode.Is(unicode.Bidi_Control, r)
}

// Escape writes control characters other than newline and tab, and those that reorder text, as \uXXXX. Inside a JSON
// string that form has the same meaning.
func Escape(s string) string {
	var escaped strings.Builder
	for {
		i := strings.IndexFunc(s, isUnsafe)
		if i < 0 {
			break
		}
		r, size := utf8.DecodeRuneInString(s[i:])
		fmt.Fprintf(&escaped, `%s\u%04x`, s[:i], r)
		s = s[i+size:]
	}

	if escaped.Len() == 0 {
		return s
	}
	return escaped.String() + s
}

// Writer applies [Escape] to each write. Callers write whole characters.
type Writer struct{ Raw io.Writer }

// Write implements [io.Writer].
func (w Writer) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.Raw, Escape(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}
