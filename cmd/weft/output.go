package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"weft/api/routerclient"
	"weft/internal/textinput"
)

func (a *app) addJSONFlag(cmd *cobra.Command) *cobra.Command {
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

	// A response without a body prints nothing.
	if len(raw) == 0 {
		return nil
	}

	var out bytes.Buffer
	if err := json.Indent(&out, withoutNulls(raw), "", "  "); err != nil {
		return fmt.Errorf("encode output: %w", err)
	}
	return a.println(strings.TrimRight(out.String(), "\n"))
}

// notef prints a message for the user on stderr, after "weft: ".
func (a *app) notef(format string, args ...any) {
	fmt.Fprintf(a.stderr, "weft: "+format+"\n", args...)
}

// warnf prints a warning, with the prefix on each of its lines.
func (a *app) warnf(format string, args ...any) {
	a.printWarnings([]string{fmt.Sprintf(format, args...)})
}

// printWarnings prints warnings, such as those in an API response.
func (a *app) printWarnings(warnings []string) {
	for _, w := range warnings {
		for _, l := range textinput.Lines(w) {
			fmt.Fprintln(a.stderr, "weft: warning:", l)
		}
	}
}

// stringOrNull also matches whole JSON strings, so that the word null within a string is not replaced.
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

// printListing writes a listing, as text or JSON. Docker's users need no root for it.
func (a *app) printListing(ctx context.Context, listing routerclient.Listing) error {
	if a.asJSON {
		raw, err := a.client().ListJSON(ctx, listing)
		if err != nil {
			return err
		}
		return a.printJSON(raw)
	}

	text, err := a.client().ListText(ctx, listing)
	if err != nil {
		return err
	}
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	_, err = fmt.Fprint(a.stdout, text)
	return err
}

// println writes one line to stdout.
func (a *app) println(text string) error {
	_, err := fmt.Fprintln(a.stdout, text)
	return err
}

// printResult writes a command's result: value with --json, and otherwise text, as one line.
func (a *app) printResult(value any, text string) error {
	if a.asJSON {
		return a.printJSON(value)
	}
	return a.println(text)
}

// printWords is printResult for words on one line. Without --json, it writes nothing at all when there are none.
func (a *app) printWords(value any, words []string) error {
	if len(words) == 0 && !a.asJSON {
		return nil
	}
	return a.printResult(value, strings.Join(words, " "))
}
