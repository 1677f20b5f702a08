package textinput

import (
	"errors"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

// asUTF16 encodes text as Windows saves it.
func asUTF16(s string, big bool) []byte {
	var b []byte
	for _, u := range utf16.Encode([]rune(s)) {
		if big {
			b = append(b, byte(u>>8), byte(u))
		} else {
			b = append(b, byte(u), byte(u>>8))
		}
	}
	return b
}

// A value is read correctly in every format in which it may have been saved.
func TestValueInEveryEncoding(t *testing.T) {
	const want = "correct horse=bättery"
	for name, b := range map[string][]byte{
		"plain":            []byte(want),
		"newline":          []byte(want + "\n"),
		"crlf":             []byte(want + "\r\n"),
		"blanks":           []byte("  " + want + " \t\n\n"),
		"byte-order mark":  []byte("\xEF\xBB\xBF" + want + "\n"),
		"utf-16 le":        asUTF16("\uFEFF"+want+"\r\n", false),
		"utf-16 be":        asUTF16("\uFEFF"+want+"\r\n", true),
		"quoted":           []byte(`"` + want + `"` + "\n"),
		"single quotes":    []byte(`'` + want + `'`),
		"typographic":      []byte("“" + want + "”"),
		"assigned":         []byte("WEFT_PASSWORD=" + want + "\n"),
		"exported, quoted": []byte("# mesh\nexport WEFT_PASSWORD = \"" + want + "\"\r\nexport OTHER=x\n"),
		"mac of old":       []byte("# mesh\rWEFT_PASSWORD=" + want + "\rOTHER=x\r"),
		"assigned twice":   []byte("WEFT_PASSWORD=old\nWEFT_PASSWORD=" + want + "\nOTHER=x\n"),
		"guillemets":       []byte("«" + want + "»"),
		"invisible":        []byte("\u200B" + want + "\u00A0"),
		"no-break space":   []byte(strings.ReplaceAll(want, " ", "\u00A0")),
	} {
		text, err := Decode(b)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if got := Variable(text, "WEFT_PASSWORD"); got != want {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestOrdinaryValuesAreUnchanged(t *testing.T) {
	for _, s := range []string{`"a" or "b"`, `it's`, `"`, `a"`, "a  b", "line one\nline two", "", "x=y"} {
		if got := Value(s); got != s {
			t.Errorf("%q became %q", s, got)
		}
	}
}

func TestBinaryInputIsRejected(t *testing.T) {
	for name, b := range map[string][]byte{
		"windows-1252":                    []byte("b\xE4ttery"),
		"odd utf-16":                      {0xFF, 0xFE, 'a'},
		"utf-16 le without a mark":        asUTF16("battery", false),
		"utf-16 be without a mark":        asUTF16("battery", true),
		"windows-1252 after a utf-8 mark": []byte("\uFEFFb\xE4ttery"),
		"zeros":                           make([]byte, 8),
		"lone surrogate":                  {0xFF, 0xFE, 0x00, 0xD8},
	} {
		if text, err := Decode(b); !errors.Is(err, ErrNotText) {
			t.Errorf("%s: %q, %v", name, text, err)
		}
	}
}

// Decoding any file gives either an error, or text that decodes to itself.
func FuzzDecode(f *testing.F) {
	f.Add([]byte("\xEF\xBB\xBFexport A=\"b\"\r\n"))
	f.Add(asUTF16("\uFEFFsecret", true))
	f.Fuzz(func(t *testing.T, b []byte) {
		text, err := Decode(b)
		if err != nil {
			return
		}
		if !utf8.ValidString(text) || strings.ContainsRune(text, 0) {
			t.Fatalf("%q is read as %q", b, text)
		}

		v := Value(text)
		if strings.TrimSpace(v) != v {
			t.Fatalf("the value of %q is %q", text, v)
		}
	})
}
