package main

import (
	"io"
	"os"
	"regexp"

	"golang.org/x/term"

	"weft/internal/terminal"
)

// columnsOf returns the width of the terminal that w writes to, or 0 if it is a pipe, a file or the journal.
func columnsOf(w io.Writer) (columns int) {
	if f, ok := w.(*os.File); ok {
		columns, _, _ = term.GetSize(int(f.Fd()))
	}
	return columns
}

const hintPrefix = "weft: hint: "

var hintLine = regexp.MustCompile(`(?m)^` + hintPrefix + `.*`)

// hintWrapper wraps the hints that pass through it to a terminal. Scripts get each hint on one line, as it is written.
type hintWrapper struct{ io.Writer }

// Write implements [io.Writer]. Callers write whole hints.
func (w hintWrapper) Write(p []byte) (int, error) {
	columns := columnsOf(w.Writer)
	if columns == 0 {
		return w.Writer.Write(p)
	}

	wrap := func(line string) string { return terminal.WrapHint(hintPrefix, line[len(hintPrefix):], columns) }
	_, err := io.WriteString(w.Writer, hintLine.ReplaceAllStringFunc(string(p), wrap))
	return len(p), err
}
