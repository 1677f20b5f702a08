package diagnostics

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// listing returns a table with one rule, as nft(8) lists it.
func listing(header, rule string) string {
	return header + "\n\tchain empty {\n\t}\n\n\tchain rules {\n\t\t" + rule + "\n\t}\n}\n"
}

func writeRuleset(t *testing.T, ruleset string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "nftables.conf")
	if err := os.WriteFile(path, []byte(ruleset), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

const (
	mainTable    = "table inet weft { # progname weft"
	serviceTable = "table inet weft-services {"
	pinRule      = "dnat ip to ip saddr . ip daddr map @pins"
)

func TestSavedRulesetWarning(t *testing.T) {
	for name, c := range map[string]struct {
		ruleset string
		want    int
	}{
		"client affinity":      {listing(serviceTable, pinRule), 1},
		"many ranges":          {listing(mainTable, "ip saddr . ip daddr . ip protocol . th dport @allowed-packed-32"), 1},
		"ranges for IPv6":      {listing(mainTable, "ip6 daddr . meta l4proto . th dport @allowed-ranges-24_v6"), 1},
		"virtual IP of 0.13.0": {listing(serviceTable, "dnat ip to ip daddr . numgen random mod 2 map @backends"), 1},
		"ICMP error of 0.13.0": {listing(mainTable, "icmp type destination-unreachable ip saddr set @th,192,32"), 1},

		"ranges for IPv4": {listing(mainTable, "ip saddr . ip daddr . ip protocol . th dport @allowed-ranges-24"), 0},
		"virtual IP":      {listing(serviceTable, "dnat ip to meta mark & 0 . ip daddr map @indexed-backends"), 0},
		"another's table": {listing(mainTable, "accept") + listing("table inet mine {", pinRule), 0},
		"empty file":      {"", 0},
	} {
		t.Run(name, func(t *testing.T) {
			if got := savedRulesetFindings(writeRuleset(t, c.ruleset)); len(got) != c.want {
				t.Errorf("the findings are %+v, want %d for:\n%s", got, c.want, c.ruleset)
			}
		})
	}
}

func TestSavedRulesetHintKeepsOtherTables(t *testing.T) {
	first, last := listing("table inet admin {", `iifname "weft*" accept`), listing("table ip weftish {", "drop")
	last += listing("table inet weft-allow {", "drop") + listing("table ip weft {", "drop")
	own := listing(mainTable, "accept") + listing(serviceTable, pinRule) + listing("table bridge weft {", "drop")
	path := writeRuleset(t, first+own+last)

	hint := strings.Replace(savedRulesetFindings(path)[0].Try, savedRulesetFile, path, 1)
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", hint).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", hint, err, out)
	}

	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != first+last {
		t.Errorf("after %s the file has:\n%s\nwant:\n%s", hint, got, first+last)
	}
}

func TestFlushWarning(t *testing.T) {
	for name, c := range map[string]struct {
		ruleset, unit string
		want          int
	}{
		"enabled":   {"#!/usr/sbin/nft -f\n\nflush ruleset\n", "nftables.service", 1},
		"disabled":  {"flush ruleset\n", "other.service", 0},
		"a comment": {"# flush ruleset\n", "nftables.service", 0},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			wants := filepath.Join(root, "etc/systemd/system/sysinit.target.wants")
			err := errors.Join(
				os.MkdirAll(wants, 0o700),
				os.Symlink("/nowhere", filepath.Join(wants, c.unit)),
				os.WriteFile(root+savedRulesetFile, []byte(c.ruleset), 0o600))
			if err != nil {
				t.Fatal(err)
			}

			if got := flushFindings(root); len(got) != c.want {
				t.Errorf("the findings are %+v, want %d", got, c.want)
			}
		})
	}
}
