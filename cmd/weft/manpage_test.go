package main

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"weft/internal/netlab"
)

// The manual page has all commands and flags, and man(1) shows them as they are typed.
func TestManPage(t *testing.T) {
	netlab.Require(t, "man")
	cmd := exec.Command("man", "--warnings", "-l", "-")
	cmd.Env = append(cmd.Environ(), "MANWIDTH=200", "LC_ALL=C.UTF-8")
	cmd.Stdin = strings.NewReader(manPage(newRootCmd(newApp())))
	var complaints strings.Builder
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil || complaints.Len() > 0 {
		t.Fatalf("man returned %v, want no error or warning:\n%s", err, complaints.String())
	}

	page := string(out)
	commands(t, func(_ *app, cmd *cobra.Command) {
		at := strings.Index(page, "\n   "+synopsis(cmd)+"\n")
		if cmd.Hidden {
			if strings.Contains(page, "weft "+cmd.Name()) {
				t.Errorf("the page tells of the hidden command %s", cmd.Name())
			}
			return
		}
		if at < 0 {
			t.Errorf("the page lacks weft %s", cmd.Use)
			return
		}

		section := page[at+1:]
		if end := regexp.MustCompile(`\n   weft |\n\S`).FindStringIndex(section); end != nil {
			section = section[:end[0]]
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if !slices.Contains([]string{"help", "json", "run-dir"}, f.Name) && !f.Hidden && !strings.Contains(section, "--"+f.Name) {
				t.Errorf("weft %s lacks --%s:\n%s", cmd.Name(), f.Name, section)
			}
		})
		for line := range strings.Lines(cmd.Example) {
			if !strings.Contains(section, strings.TrimSpace(line)) {
				t.Errorf("weft %s lacks the example %s", cmd.Name(), line)
			}
		}
	})
}
