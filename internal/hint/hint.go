// Package hint attaches advice to errors, and reads it back. An error has a hint if it has a Hint() string method.
package hint

import (
	"errors"
	"slices"
	"strings"
)

// Error is an error with advice on resolving it.
type Error interface {
	error
	Hint() string
}

type wrapped struct {
	error
	hint string
}

func (e *wrapped) Unwrap() error { return e.error }
func (e *wrapped) Hint() string  { return e.hint }

// Wrap adds a hint of one or more lines to err, which must not be nil. The error's text stays the same.
func Wrap(err error, lines ...string) error { return &wrapped{err, strings.Join(lines, "\n")} }

// First returns the hint of the first [Error] in err's tree, or "" if there is none.
func First(err error) string {
	if e, ok := errors.AsType[Error](err); ok {
		return e.Hint()
	}
	return ""
}

// Line returns [All] hints of err on one line.
func Line(err error) string { return strings.Join(All(err), "; ") }

// All returns the distinct hint lines of every [Error] in err's tree.
func All(err error) []string {
	var hints []string
	var walk func(error)
	walk = func(err error) {
		if h, ok := err.(Error); ok {
			for line := range strings.Lines(h.Hint()) {
				line = strings.TrimSpace(line)
				if line != "" && !slices.Contains(hints, line) {
					hints = append(hints, line)
				}
			}
		}

		// errors.As would stop at the first match, so descend into wrapped and joined errors here.
		switch u := err.(type) {
		case interface{ Unwrap() error }:
			if inner := u.Unwrap(); inner != nil {
				walk(inner)
			}
		case interface{ Unwrap() []error }:
			for _, inner := range u.Unwrap() {
				walk(inner)
			}
		}
	}

	walk(err)
	return hints
}
