// Package hint attaches advice to errors, and reads it back. An error has a hint if it has a Hint() string method.
package hint

import "errors"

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

// Wrap adds a hint to err, which must not be nil. The error's text stays the same.
func Wrap(err error, hint string) error { return &wrapped{err, hint} }

// First returns the hint of the first [Error] in err's tree, or "" if there is none.
func First(err error) string {
	if e, ok := errors.AsType[Error](err); ok {
		return e.Hint()
	}
	return ""
}
