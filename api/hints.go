package api

import (
	"slices"
	"strings"
)

// Hints returns the distinct hint lines of all errors in err's tree that have a Hint() string method.
func Hints(err error) []string {
	var hints []string
	var walk func(error)
	walk = func(err error) {
		if h, ok := err.(interface{ Hint() string }); ok {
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

// Describe formats an error and its hints as one line. It returns "" for nil.
func Describe(err error) string {
	if err == nil {
		return ""
	}
	text := strings.ReplaceAll(err.Error(), "\n", "; ")
	if hints := Hints(err); len(hints) > 0 {
		text += "; try: " + strings.Join(hints, "; ")
	}
	return text
}
