package main

import (
	"strings"
	"testing"
)

// An accepted container is the absolute path of a namespace, a process, or a name that is safe in an API path.
func FuzzParseContainer(f *testing.F) {
	for _, s := range []string{"web", "netns:/run/netns/blue", "netns:blue", "netns:", "pid:4711", "pid:-1", "", "a/b"} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		got, err := parseContainer(s)
		if err != nil {
			return
		}
		path, netns := strings.CutPrefix(got, "netns:")
		if (netns && !strings.HasPrefix(path, "/")) || (!netns && strings.Contains(got, "/")) || got == "" {
			t.Errorf("%q was parsed as %q, want a name without a slash or netns: with an absolute path", s, got)
		}
	})
}
