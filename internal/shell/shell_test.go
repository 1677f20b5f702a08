package shell

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func TestShellReadsQuotedWords(t *testing.T) {
	words := []string{"", "team net", "it's", "{a,b}", "$HOME", "José"}
	for c := rune(1); c < 128; c++ {
		words = append(words, string(c), "a"+string(c)+"b")
	}
	script := `printf '%s\0'`
	for _, word := range words {
		script += " " + Quote(word)
	}

	cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
	cmd.Dir = t.TempDir()
	out, err := cmd.Output()
	got := strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00")
	if err != nil || !slices.Equal(got, words) {
		t.Errorf("the shell read %q, %v; want %q", got, err, words)
	}
}

func TestPlainWordsHaveNoQuotes(t *testing.T) {
	for _, word := range []string{"shop_default", "unix:///run/weft/docker.sock", "192.0.2.1,192.0.2.2"} {
		if got := Quote(word); got != word {
			t.Errorf("Quote(%q) = %s", word, got)
		}
	}
}
