package diagnostics

import (
	"io"
	"os"
	"path/filepath"
	"regexp"

	"weft/api/doctor"
)

const (
	// savedRulesetFile is what nftables.service loads at boot.
	savedRulesetFile = "/etc/nftables.conf"
	// enabledRulesetUnit is the link that exists while that service is enabled, whichever target wants it.
	enabledRulesetUnit = "/etc/systemd/system/*.wants/nftables.service"
	// maxSavedRuleset is how many of its bytes are examined.
	maxSavedRuleset = 16 << 20

	// savedTableStart matches the first line of one of weft's tables in a listing. Go and sed -E read it alike.
	// It names the tables, because the administrator's may have a similar name, such as weft-allow.
	savedTableStart = `^table (inet weft(-check|-policy|-ports|-services|-timeouts)?|bridge weft(-policy)?|` +
		`ip weft-resolver) \{( #.*)?$`
	// unloadableRule matches the rules that some version of nft(8) lists in a form that it cannot load.
	unloadableRule = `@pins\b` + // client affinity
		`|@allowed-packed-` + // access rules with many ranges
		`|l4proto \. th dport @allowed-ranges` + // with nft 1.0.6: ranges for IPv6, and up to release 0.13.0 for IPv4
		`|map @backends\b|saddr set @th,` // up to release 0.13.0: virtual IPs, and with nft 1.1 every host
)

// examineHost runs all checks of this host.
func (s *Service) examineHost(facts doctor.Facts) []doctor.Result {
	// The root of PID 1 is the host's, even for a router in a container.
	saved := savedRulesetFindings("/proc/1/root" + savedRulesetFile)
	saved = append(saved, flushFindings("/proc/1/root")...)
	return append(doctor.Examine(facts), doctor.At(s.opts.Nickname, saved)...)
}

// savedRulesetFindings warns if a saved ruleset has a table of weft that may keep the whole file from loading. That is
// only a note, because it depends on the versions of nft and the kernel at the next boot.
func savedRulesetFindings(path string) []doctor.Result {
	// The lines inside a table are indented or empty.
	unloadableTable := regexp.MustCompile(`(?m)` + savedTableStart + `(\n(\t.*)?)*(` + unloadableRule + `)`)
	if !unloadableTable.Match(readRuleset(path)) {
		return nil
	}
	return []doctor.Result{doctor.Note("firewall",
		savedRulesetFile+" contains rules of weft that nft may refuse, and the host then boots without its "+
			"firewall. weft needs no saved rules: the command deletes its tables from the file, and keeps a backup",
		"sed -E -i.bak --follow-symlinks '/"+savedTableStart+"/,/^}/d' "+savedRulesetFile)}
}

// flushFindings mentions a saved ruleset that flushes all tables at each reload. Debian's default file does that, so it
// counts only if the service is enabled. root is the host's root directory.
func flushFindings(root string) []doctor.Result {
	links, _ := filepath.Glob(root + enabledRulesetUnit)
	flush := regexp.MustCompile(`(?m)^\s*flush ruleset\s*$`)
	if len(links) == 0 || !flush.Match(readRuleset(root+savedRulesetFile)) {
		return nil
	}
	return []doctor.Result{doctor.Warning("firewall",
		savedRulesetFile+" has `flush ruleset`, so reloading nftables.service can remove weft's tables",
		"reset only your own tables there: see docs/firewall.md#reloading-and-saving-the-ruleset")}
}

// readRuleset returns the start of a saved ruleset, or nothing if there is no such file, as on most hosts.
func readRuleset(path string) []byte {
	file, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer file.Close()

	ruleset, _ := io.ReadAll(io.LimitReader(file, maxSavedRuleset))
	return ruleset
}
