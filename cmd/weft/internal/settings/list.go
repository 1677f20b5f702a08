package settings

import (
	"encoding/csv"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"weft/internal/textinput"
)

// list replaces pflag's StringSlice, which silently drops every line but the first, as from "$(cat FILE)".
type list struct {
	items *[]string
	given bool // items no longer holds the default
}

// NewList returns the value of a repeatable flag, whose default is the content of items. Commas and line breaks
// separate items, blank items are dropped, and CSV quotes protect a comma.
func NewList(items *[]string) pflag.Value { return &list{items: items} }

// Set adds the items in text. The first call replaces the default.
func (l *list) Set(text string) error {
	text, err := textinput.Decode([]byte(text))
	if err != nil {
		return err
	}
	items, err := csv.NewReader(strings.NewReader(strings.Join(textinput.Lines(text), ","))).Read()
	if err != nil && err != io.EOF {
		return err
	}

	if l.given {
		items = slices.Concat(*l.items, items)
	}
	return l.Replace(items)
}

// Replace sets all items. The result is never nil, so an empty list differs from a flag that was not given.
func (l *list) Replace(items []string) error {
	*l.items, l.given = slices.DeleteFunc(append([]string{}, items...), IsBlank), true
	return nil
}

// Append and GetSlice complete [pflag.SliceValue].
func (l *list) Append(item string) error { return l.Replace(append(*l.items, item)) }
func (l *list) GetSlice() []string       { return *l.items }

// String returns the items as Set takes them.
func (l *list) String() string {
	var text strings.Builder
	_ = csv.NewWriter(&text).WriteAll([][]string{*l.items}) // a Builder cannot fail
	return strings.TrimSuffix(text.String(), "\n")
}

// Type is that of pflag's list, by which the help and the shell completion recognize a repeatable flag.
func (*list) Type() string { return "stringSlice" }

// IsBlank reports whether text is empty or only whitespace.
func IsBlank(text string) bool { return strings.TrimSpace(text) == "" }
