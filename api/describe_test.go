package api

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// When `weft status` reports a blocking firewall, a port in use or a kernel without IPv6, it includes the command to
// run, however deeply the error is wrapped.
func TestDescribeIncludesWrappedHints(t *testing.T) {
	blocked := &Error{Msg: "blocked by chain x of table ip y", HintText: "nft 'insert rule ip y x accept'"}
	got := Describe(errors.Join(nil, fmt.Errorf("first"), errors.Join(fmt.Errorf("set: %w", blocked), &Error{Msg: "second", HintText: "do that"})))
	for _, want := range []string{"first", "chain x of table ip y", "second", "; try: nft 'insert rule ip y x accept'; do that"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in %q", want, got)
		}
	}
	if strings.Contains(got, "\n") {
		t.Errorf("not one line: %q", got)
	}

	if got := Describe(errors.Join(nil, nil)); got != "" {
		t.Errorf("no error is described as %q", got)
	}
}
