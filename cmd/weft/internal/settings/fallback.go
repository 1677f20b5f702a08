package settings

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"weft/internal/multierr"
	"weft/internal/textinput"
	"weft/router"
)

// Faults returns the errors that a resumed launch would find in its settings, each with the lines that it concerns.
// fixed holds the valid settings of that launch's command line and environment.
func (s File) Faults(fixed Values, stateDir string) []error {
	flags, launch, err := fixed.parseAsFlags()
	if err != nil {
		return []error{err}
	}

	boot := Layers{File: s}
	faults := multierr.Split(errors.Join(s.readErr, boot.ApplyFile(flags, true)))
	// Corrupt saved flags are no fault of the file, and the launch reports them itself.
	_ = boot.ApplySaved(flags, stateDir)

	_, err = launch.Config(flags)
	for _, e := range multierr.Split(err) {
		place := FilePath
		for _, name := range flagsNamedIn(e.Error()) {
			if boot.FromFile[name] {
				place += fmt.Sprint(": line ", s.Vars[EnvName(name)].Line)
			}
		}
		faults = append(faults, fmt.Errorf("%s: %w", place, e))
	}
	return faults
}

// flagMention matches a flag or its variable. It also matches a quoted value, so that no name is found within one.
var flagMention = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|(?:--|\bWEFT_)([\w-]+)`)

// flagsNamedIn returns the flags that a message concerns. Every message about settings names them for its reader, and
// one about a conflict names both sides. TestFallBackFromEverySetting checks that.
func flagsNamedIn(message string) (names []string) {
	for _, m := range flagMention.FindAllStringSubmatch(message, -1) {
		if name := strings.ToLower(strings.ReplaceAll(m[1], "_", "-")); name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// offValues lists the features that a bad line turns off, because the edit may have been meant to close them. The
// first entry that has the line's setting applies, so an error in TLS leaves the API proxy's local socket open.
var offValues = []map[string]string{
	{"metrics-addr": ""},
	{"http-addr": "", "http-all-users": ""},
	{"proxy-listen": "", "tlscacert": "", "tlscert": "", "tlskey": ""},
	{"proxy-listen": "", "tlscacert": "", "tlscert": "", "tlskey": "", "proxy": "false"},
}

// FallBack repairs the file's entries in memory, so that an unattended launch can start after a bad edit. faults are
// the errors in the file, and ignored is the result of [File.Warnings]. Each setting that one of them names is
// replaced:
//   - If it belongs to a feature in offValues, that feature is turned off.
//   - Otherwise it gets its last good value, with which a router has last started. After a mere warning, that happens
//     only if the file has no entry for the setting, as when its line is misspelled.
//
// If the whole file is unreadable, all settings get their last good values.
//
// FallBack reports false if a fault has no fallback: it concerns a secret, a directory or another program's variable,
// or the last good values are unknown. A default is no fallback, because it may expose more than either value.
func (s File) FallBack(faults []error, ignored []string, stateDir string) bool {
	// Find the faulty flags. The message of a fault names the flags that it concerns.
	var faulty []string
	isUnreadable := false
	for _, fault := range faults {
		names := flagsNamedIn(fault.Error())
		switch {
		case len(names) > 0:
		case len(s.Vars) == 0 && !strings.Contains(fault.Error(), ": line "):
			// The fault is in no particular line, and nothing was read, so it concerns every setting.
			names, isUnreadable = Names(), true
		default:
			return false
		}
		faulty = append(faulty, names...)
	}

	// The launch reports corrupt saved flags itself.
	saved, _ := ReadSaved(stateDir)
	lastGood := readLastGood(stateDir)
	for _, name := range slices.Concat(faulty, flagsNamedIn(strings.Join(ignored, "\n"))) {
		variable := EnvName(name)
		_, hasEntry := s.Vars[variable]
		isFaulty := slices.Contains(faulty, name)
		// This is -1 for a setting that belongs to no such feature.
		featureIndex := slices.IndexFunc(offValues, func(off map[string]string) bool {
			_, has := off[name]
			return has
		})

		switch {
		case featureIndex >= 0 && !isUnreadable:
			maps.Copy(s.turnedOff, offValues[featureIndex])
		case name == "peers":
			// The peers need no replacement, because the state has those of the last launch.
			if isFaulty {
				delete(s.Vars, variable)
			}
		case isFaulty && (!IsSetting(name) || lastGood == nil):
			return false
		case isFaulty || !hasEntry:
			s.replaced[name] = true
			delete(s.Vars, variable)
			// A saved flag applies anyway, and is the newer value if `weft set` has changed it without a router.
			if last, ok := lastGood[name]; ok && saved[name] == nil {
				s.Vars[variable] = textinput.Assignment{Value: last.Value}
			}
		}
	}

	for name, value := range s.turnedOff {
		s.replaced[name] = true
		s.Vars[EnvName(name)] = textinput.Assignment{Value: value}
	}
	return true
}

// SaveAsLastGood stores the settings with which a router has started.
func (v Values) SaveAsLastGood(stateDir string) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return router.WriteFileDurable(filepath.Join(stateDir, router.LastGoodFile), b)
}

// readLastGood returns what SaveAsLastGood has stored, or nil if that is missing or corrupt.
func readLastGood(stateDir string) (v Values) {
	b, err := os.ReadFile(filepath.Join(stateDir, router.LastGoodFile))
	if err != nil || json.Unmarshal(b, &v) != nil {
		return nil
	}
	return v
}
