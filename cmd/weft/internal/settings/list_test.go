package settings

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestList(t *testing.T) {
	for _, test := range []struct {
		name        string
		given, want []string
	}{
		{"the default", nil, []string{"default"}},
		{"commas", []string{"a,b"}, []string{"a", "b"}},
		{"a repeated flag", []string{"a", "", "b,c"}, []string{"a", "b", "c"}},
		{"lines", []string{"a\nb\n"}, []string{"a", "b"}},
		{"lines that end in commas", []string{"a,\n\n  b,\n"}, []string{"a", "b"}},
		{"a file from Windows", []string{"\uFEFFa\r\nb\r\n"}, []string{"a", "b"}},
		{"a quoted comma", []string{`"a,b",c`}, []string{"a,b", "c"}},
		{"an empty value", []string{""}, []string{}},
		{"only separators", []string{" ,\n,"}, []string{}},
	} {
		t.Run(test.name, func(t *testing.T) {
			got := []string{"default"}
			value := NewList(&got)
			for _, text := range test.given {
				if err := value.Set(text); err != nil {
					t.Fatalf("Set(%q): %v", text, err)
				}
			}
			if got == nil || !slices.Equal(got, test.want) {
				t.Errorf("%q gives %#v, want %#v", test.given, got, test.want)
			}
		})
	}
}

// Earlier releases saved the blank items of a list, and the spaces after its commas.
func TestListsOfEarlierReleasesResume(t *testing.T) {
	dir := t.TempDir()
	saved := `{"accept-exit":[],"proxy-listen":[""," "],"dns-upstream":["9.9.9.9"," 1.1.1.1"]}`
	if err := os.WriteFile(SavedPath(dir), []byte(saved), 0o600); err != nil {
		t.Fatal(err)
	}

	values, err := ResumedValues(dir, File{})
	if err != nil {
		t.Fatal(err)
	}
	config, err := values.ResumeConfig(dir, dir)
	if err != nil {
		t.Fatal(err)
	}
	if got := config.Options.Upstream; len(got) != 2 {
		t.Errorf("the upstream servers are %v, want both saved ones", got)
	}
}

// A list travels to the router as text, which must keep its number of items.
func FuzzList(f *testing.F) {
	for _, text := range []string{"", "a, b", "a,\r\nb", `"a,""b",c`, "\"a\nb\"", `a"`} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		var sent, received []string
		value := NewList(&sent)
		if value.Set(text) != nil || strings.Contains(value.String(), "\uFEFF") {
			return
		}
		if err := NewList(&received).Set(value.String()); err != nil || len(received) != len(sent) {
			t.Errorf("%q is sent as %q, and received as %q, %v", sent, value, received, err)
		}
	})
}
