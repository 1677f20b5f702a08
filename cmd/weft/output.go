package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

func (a *app) jsonFlag(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&a.asJSON, "json", false, "print JSON")
	return cmd
}

// printJSON writes a value, or a raw API response, as indented JSON.
func (a *app) printJSON(v any) error {
	raw, ok := v.(json.RawMessage)
	if !ok {
		b, err := json.Marshal(v)
		if err != nil {
			return fmt.Errorf("encode output: %w", err)
		}
		raw = b
	}
	if len(raw) == 0 {
		return nil
	}
	var out bytes.Buffer
	if err := json.Indent(&out, withoutNulls(raw), "", "  "); err != nil {
		return fmt.Errorf("encode output: %w", err)
	}
	_, err := fmt.Fprintln(a.stdout, strings.TrimRight(out.String(), "\n"))
	return err
}

// warn prints the warnings in an API response.
func (a *app) warn(raw json.RawMessage) {
	var out struct {
		Warnings []string `json:"warnings"`
	}
	if json.Unmarshal(raw, &out) != nil { // a response that is not an object has none
		return
	}
	for _, w := range out.Warnings {
		for _, l := range lines(w) {
			fmt.Fprintln(a.stderr, "weft: warning:", l)
		}
	}
}

// listPaths are the API routes whose response is a JSON array.
var listPaths = []string{"/status/targets", "/status/connections", "/status/peers"}

var stringOrNull = regexp.MustCompile(`"(\\.|[^"\\])*"|null`)

// withoutNulls replaces every nested null with [], for tools such as jq '.[]'. In weft's output, null is always an
// empty list, because other absent values are omitted.
func withoutNulls(raw []byte) []byte {
	if string(bytes.TrimSpace(raw)) == "null" {
		return raw
	}
	return stringOrNull.ReplaceAllFunc(raw, func(b []byte) []byte {
		if b[0] == 'n' {
			return []byte("[]")
		}
		return b
	})
}

// print writes the response of a read-only route, as text or JSON.
func (a *app) print(ctx context.Context, path string) error {
	if a.asJSON {
		var raw json.RawMessage
		if err := a.client().Read(ctx, path, &raw); err != nil {
			return err
		}
		if isNull := string(bytes.TrimSpace(raw)) == "null"; isNull && slices.Contains(listPaths, path) {
			raw = json.RawMessage("[]")
		}
		return a.printJSON(raw)
	}
	var text string
	if err := a.client().Read(ctx, path, &text); err != nil {
		return err
	}
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	_, err := fmt.Fprint(a.stdout, text)
	return err
}

// printWords writes words on one line, and nothing at all when there are none.
func (a *app) printWords(words []string) error {
	if len(words) == 0 {
		return nil
	}
	_, err := fmt.Fprintln(a.stdout, strings.Join(words, " "))
	return err
}
