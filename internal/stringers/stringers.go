// Package stringers formats lists of values, such as addresses and notices.
package stringers

import "fmt"

// Strings returns the text of each value, in the same order. It returns nil if there are none.
func Strings[T fmt.Stringer](values []T) (texts []string) {
	for _, v := range values {
		texts = append(texts, v.String())
	}
	return texts
}
