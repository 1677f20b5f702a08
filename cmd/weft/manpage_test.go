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
	commands(t, func(_ *app, c *cobra.Command) {
		at := strings.Index(page, "\n   "+synopsis(c)+"\n")
		if c.Hidden {
			if strings.Contains(page, "weft "+c.Name()) {
				t.Errorf("the page tells of the hidden command %s", c.Name())
			}
			return
		}
		if at < 0 {
			t.Errorf("the page lacks weft %s", c.Use)
			return
		}
		section := page[at+1:]
		if end := regexp.MustCompile(`\n   weft |\n\S`).FindStringIndex(section); end != nil {
			section = section[:end[0]]
		}
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if !slices.Contains([]string{"help", "json", "run-dir"}, f.Name) && !f.Hidden && !strings.Contains(section, "--"+f.Name) {
				t.Errorf("weft %s lacks --%s:\n%s", c.Name(), f.Name, section)
			}
		})
		for line := range strings.Lines(c.Example) {
			if !strings.Contains(section, strings.TrimSpace(line)) {
				t.Errorf("weft %s lacks the example %s", c.Name(), line)
			}
		}
	})
}
