package terminal

import (
	"encoding/json"
	"strings"
	"testing"
)

var escapes = map[string]string{
	"größe\t…\n":          "größe\t…\n",
	"a\x1b]0;title\a\rb":  `a\u001b]0;title\u0007\u000db`,
	"\u009b2J\x7f\u202ex": `\u009b2J\u007f\u202ex`,
}

func TestWriter(t *testing.T) {
	for in, want := range escapes {
		var b strings.Builder
		if n, err := (Writer{&b}).Write([]byte(in)); err != nil || n != len(in) || b.String() != want {
			t.Errorf("%q: wrote %d bytes as %q, %v; want %q", in, n, b.String(), err, want)
		}
	}
}

func FuzzEscapeKeepsJSON(f *testing.F) {
	for in := range escapes {
		f.Add(in)
	}
	f.Fuzz(func(t *testing.T, in string) {
		in = string([]rune(in))
		encoded, _ := json.Marshal(in)
		escaped := Escape(string(encoded))
		got := ""
		if err := json.Unmarshal([]byte(escaped), &got); err != nil || got != in || strings.ContainsFunc(escaped, isUnsafe) {
			t.Errorf("%q became %q, %v", in, escaped, err)
		}
	})
}
