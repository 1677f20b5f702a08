package settings

import (
	"maps"
	"slices"

	"github.com/spf13/pflag"
)

// --name and --nickname are two settings with one meaning, and the router prefers --name. That is right only if both
// come from one source. This file makes a --name yield to a --nickname that would also replace another --nickname.

// ClearOverriddenName empties a --name from the settings file or the saved flags, if the command line or the
// environment has --nickname. The empty value is saved like a typed one, so that it also overrides the file at boot.
func (l *Layers) ClearOverriddenName(flags *pflag.FlagSet) {
	isStored := func(name string) bool { return l.FromFile[name] || l.FromSaved[name] }
	if !flags.Changed("nickname") || isStored("nickname") || !isStored("name") {
		return
	}

	_ = flags.Set("name", "") // any text is valid
	delete(l.FromFile, "name")
	delete(l.FromSaved, "name")
	l.Kept = slices.DeleteFunc(l.Kept, func(s Setting) bool { return s.Name == "name" })
}

// WithAlias extends a change of --nickname to a --name in current, which would otherwise hide it.
func (c Change) WithAlias(current Values) Change {
	if _, hasName := current["name"]; !hasName || slices.Contains(c.Names(), "name") {
		return c
	}

	if _, set := c.Set["nickname"]; set {
		c.Set = maps.Clone(c.Set)
		c.Set["name"] = ""
	} else if slices.Contains(c.Reset, "nickname") {
		c.Reset = append(slices.Clone(c.Reset), "name")
	}
	return c
}

// hasOutdatedName reports whether the settings file has got a new WEFT_NICKNAME since the last start, which replaces a
// saved --name.
func (s Saved) hasOutdatedName(file File, stateDir string) bool {
	value, set := file.Value("nickname")
	if s["name"] == nil || !set || s.overridesFile("nickname", file) {
		return false
	}

	lastGood := ReadLastGood(stateDir)
	last := lastGood["nickname"]
	return lastGood != nil && last.Source != SourceCommandLine && last.Value != value
}
