package main

import (
	"strings"
	"testing"
)

func TestSummarize(t *testing.T) {
	for name, c := range map[string]struct {
		in          string
		brief, ok   bool
		want, never []string
	}{
		"skips": {
			in: `{"Action":"output","Package":"p","Test":"TestA","Output":"    a_test.go:3: this test needs root\n"}
{"Action":"skip","Package":"p","Test":"TestA"}
{"Action":"skip","Package":"p","Test":"TestB"}
{"Action":"output","Package":"p","Test":"TestB","Output":"chatter\n"}
{"Action":"pass","Package":"p","Test":"TestB"}
{"Action":"pass","Package":"p"}`,
			ok:    true,
			want:  []string{"ok   p", "1 tests passed", "1 skipped\n  p TestA: this test needs root\n"},
			never: []string{"chatter", "TestB:"},
		},
		"skips in brief": {
			in: `{"Action":"skip","Package":"weft/p","Test":"TestA"}
{"Action":"skip","Package":"weft/p","Test":"TestB"}
{"Action":"pass","Package":"weft/p","Test":"TestC/sub"}
{"Action":"pass","Package":"weft/p","Test":"TestC"}
{"Action":"pass","Package":"weft/q","Test":"TestD"}`,
			brief: true,
			ok:    true,
			want:  []string{"weft/p: 2 skipped, 1 passed\n"},
			never: []string{"TestA", "weft/q:"},
		},
		"a failure": {
			in: `{"Action":"output","Package":"p","Test":"TestA","Output":"a_test.go:3: wrong\n"}
{"Action":"fail","Package":"p","Test":"TestA"}
{"Action":"pass","Package":"p","Test":"TestA"}`,
			want: []string{"failures ========\nFAIL p TestA\na_test.go:3: wrong\n"},
		},
		"a timeout": {
			in: `{"Action":"output","Package":"p","Test":"TestA","Output":"panic: test timed out\n"}
{"Action":"fail","Package":"p"}`,
			want: []string{"failures ========\nFAIL p TestA\npanic: test timed out\n"},
		},
		"a build error": {
			in: `go: downloading x
{"Action":"build-output","Output":"a.go:1: undefined: x\n"}
{"Action":"fail","Package":"p"}`,
			want: []string{"go: downloading x\n", "undefined: x", "FAIL p"},
		},
	} {
		var out strings.Builder
		if ok := summarize(strings.NewReader(c.in), &out, c.brief); ok != c.ok {
			t.Errorf("%s: ok is %v", name, ok)
		}
		for _, text := range c.want {
			if !strings.Contains(out.String(), text) {
				t.Errorf("%s: %q is missing in:\n%s", name, text, &out)
			}
		}
		for _, text := range c.never {
			if strings.Contains(out.String(), text) {
				t.Errorf("%s: unexpected %q in:\n%s", name, text, &out)
			}
		}
	}
}
