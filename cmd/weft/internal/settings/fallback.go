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
func (f File) Faults(fixed Values, stateDir string) []error {
	flags, launch, err := fixed.parseAsFlags()
	if err != nil {
		return []error{err}
	}

	boot := Layers{File: f}
	faults := multierr.Split(errors.Join(f.readErr, boot.ApplyFile(flags, true)))
	// Corrupt saved flags are no fault of the file, and the launch reports them itself.
	_ = boot.ApplySaved(flags, stateDir)

	_, err = launch.Config(flags)
	for _, e := range multierr.Split(err) {
		place := FilePath
		for _, name := range flagsNamedIn(e.Error()) {
			if boot.FromFile[name] {
				place += fmt.Sprint(": line ", f.Vars[EnvName(name)].Line)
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

// offValuesFor returns the values that turn off the feature to which a flag belongs, or nil if it belongs to none.
func offValuesFor(name string) map[string]string {
	for _, off := range offValues {
		if _, has := off[name]; has {
			return off
		}
	}
	return nil
}

// describeFallback says what FallBack does about a misspelled line that resembles a flag's variable, if anything.
func (f File) describeFallback(name string) string {
	switch _, hasEntry := f.Vars[EnvName(name)]; {
	case hasEntry || !IsSetting(name):
		return ""
	case offValuesFor(name) != nil:
		return " Until you correct or delete the line, systemd starts the router with that listener off"
	}
	return " Until you correct or delete the line, systemd starts the router with that setting's last good value"
}

// FallBack lets an unattended launch, as at boot, start although somebody has made a mistake in the settings file. It
// repairs the entries in memory, in the maps of s, and leaves the file alone. faults are the errors in the file, and
// warnings is the result of [File.Warnings].
//
// A faulty setting returns to its last good value, which is the one with which a router has last started. But a feature
// in offValues, such as --metrics-addr, is turned off instead, because the edit may have been meant to close it.
//
// FallBack reports false if a fault has no fallback: it concerns a secret, a directory or another program's variable,
// or the last good values are unknown. A default is no fallback, because it may expose more than either value. s
// may then be partly repaired, and must not be applied.
func (f File) FallBack(faults []error, warnings []string, stateDir string) bool {
	faulty, isUnreadable, ok := f.faultyFlags(faults)
	if !ok {
		return false
	}

	// Saved flags are those that a launch or `weft set` has stored in the state. If they are corrupt, the launch
	// reports that itself.
	saved, _ := ReadSaved(stateDir)
	lastGood := ReadLastGood(stateDir)

	// Repair each flag that a fault or a warning names. The first case that fits applies.
	for _, name := range slices.Concat(faulty, flagsNamedIn(strings.Join(warnings, "\n"))) {
		variable := EnvName(name)
		entry, hasEntry := f.Vars[variable]
		isFaulty := slices.Contains(faulty, name)
		featureOff := offValuesFor(name)

		switch {
		// A valid line applies, whatever other lines resemble it.
		case hasEntry && !isFaulty:
		// The setting belongs to a feature in offValues. All settings of that feature are turned off, after this loop.
		case featureOff != nil && !isUnreadable:
			maps.Copy(f.turnedOff, featureOff)
		case name == "peers":
			// The peers need no replacement, because the state has those of the last launch.
			if isFaulty {
				delete(f.Vars, variable)
			}
		// Earlier releases ran with shell syntax as text, so that stands in for a lost last good value.
		case entry.LooksExpanded && IsSetting(name) && lastGood == nil:
			f.Vars[variable] = textinput.Assignment{Value: entry.Value}
		// There is no last good value to return to.
		case isFaulty && (!IsSetting(name) || lastGood == nil):
			return false
		// Return to the last good value. That includes a setting whose only line is misspelled.
		default:
			f.replaced[name] = true
			delete(f.Vars, variable)
			// A saved flag applies anyway, and is the newer value if `weft set` has changed it without a router.
			if last, ok := lastGood[name]; ok && saved[name] == nil {
				f.Vars[variable] = textinput.Assignment{Value: last.Value}
			}
		}
	}

	for name, value := range f.turnedOff {
		f.replaced[name] = true
		f.Vars[EnvName(name)] = textinput.Assignment{Value: value}
	}
	return true
}

// faultyFlags returns the flags that the faults concern, which their messages name. If the whole file is unreadable,
// those are all settings. ok is false if any other fault names no flag.
func (f File) faultyFlags(faults []error) (faulty []string, isUnreadable, ok bool) {
	for _, fault := range faults {
		names := flagsNamedIn(fault.Error())
		switch {
		case len(names) > 0: // the usual case
		case len(f.Vars) == 0 && !strings.Contains(fault.Error(), ": line "):
			// Nothing was read, and the error lacks the form "FILE: line 3: …", so it concerns the whole file.
			names, isUnreadable = Names(), true
		default:
			return nil, false, false
		}
		faulty = append(faulty, names...)
	}
	return faulty, isUnreadable, true
}

// SaveAsLastGood stores the settings with which a router has started.
func (v Values) SaveAsLastGood(stateDir string) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return router.WriteFileDurable(filepath.Join(stateDir, router.LastGoodFile), b)
}

// ReadLastGood returns what SaveAsLastGood has stored, or nil if that is missing or corrupt.
func ReadLastGood(stateDir string) (v Values) {
	b, err := os.ReadFile(filepath.Join(stateDir, router.LastGoodFile))
	if err != nil || json.Unmarshal(b, &v) != nil {
		return nil
	}
	return v
}
