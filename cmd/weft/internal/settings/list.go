package settings

import (
	"encoding/csv"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"weft/internal/textinput"
)

// listValue replaces pflag's StringSlice, which silently drops every line but the first, as from "$(cat FILE)".
type listValue struct {
	items           *[]string
	replacedDefault bool // items no longer holds the default
}

// NewList returns the value of a repeatable flag, whose default is the content of items. Commas and line breaks
// separate items, blank items are dropped, and CSV quotes protect a comma.
func NewList(items *[]string) pflag.Value { return &listValue{items: items} }

// Set adds the items in text. The first call replaces the default.
func (l *listValue) Set(text string) error {
	text, err := textinput.Decode([]byte(text))
	if err != nil {
		return err
	}

	// Join the lines into one CSV record. Empty text has no record, which is reported as io.EOF.
	items, err := csv.NewReader(strings.NewReader(strings.Join(textinput.Lines(text), ","))).Read()
	if err != nil && err != io.EOF {
		return err
	}

	if l.replacedDefault {
		items = slices.Concat(*l.items, items)
	}
	return l.Replace(items)
}

// Replace sets all items. The result is never nil, so an empty list differs from a flag that was not given.
func (l *listValue) Replace(items []string) error {
	*l.items, l.replacedDefault = slices.DeleteFunc(append([]string{}, items...), IsBlank), true
	return nil
}

// Append and GetSlice complete [pflag.SliceValue].
func (l *listValue) Append(item string) error { return l.Replace(append(*l.items, item)) }
func (l *listValue) GetSlice() []string       { return *l.items }

// String returns the items as Set takes them.
func (l *listValue) String() string {
	var text strings.Builder
	_ = csv.NewWriter(&text).WriteAll([][]string{*l.items}) // a Builder cannot fail
	return strings.TrimSuffix(text.String(), "\n")
}

// Type is that of pflag's list, by which the help and the shell completion recognize a repeatable flag.
func (*listValue) Type() string { return "stringSlice" }

// IsBlank reports whether text is empty or only whitespace.
func IsBlank(text string) bool { return strings.TrimSpace(text) == "" }
