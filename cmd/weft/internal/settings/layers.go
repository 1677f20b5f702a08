package settings

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"

	"github.com/spf13/pflag"
)

// Layers fills in the flags that are not on the command line, and records where each value came from.
type Layers struct {
	File      File
	FromEnv   map[string]bool // flags whose value came from the environment
	FromFile  map[string]bool // flags whose value came from the settings file
	FromSaved map[string]bool // flags whose value came from the saved flags
	Kept      []Setting       // see KeepSaved
}

// ApplyEnv sets the flags that are still unset from the environment.
func (l *Layers) ApplyEnv(flags *pflag.FlagSet) error {
	l.FromEnv = map[string]bool{}
	// A variable may yield to a rival on the command line, which is another flag or the positional arguments. A flag
	// that this function has set is Changed too, but does not count.
	isOnCommandLine := func(rival string) bool {
		if rival == Arguments {
			return flags.NArg() > 0
		}
		return flags.Changed(rival) && !l.FromEnv[rival]
	}

	var errs []error
	flags.VisitAll(func(f *pflag.Flag) {
		value, set := os.LookupEnv(EnvName(f.Name))
		value, set = normalizeVariable(f.Name, value, set)
		// Skip a flag that is on the command line, and a variable that Docker or Kubernetes has injected.
		if !set || f.Changed || !HasVariable(f) || IsLinkVariable(EnvName(f.Name), value) {
			return
		}
		if slices.ContainsFunc(f.Annotations[yieldsTo], isOnCommandLine) {
			return
		}

		if err := setFlag(flags, f.Name, value); err != nil {
			errs = append(errs, fmt.Errorf("environment variable %s: %w", EnvName(f.Name), err))
			return
		}
		l.FromEnv[f.Name] = true
	})
	return errors.Join(errs...)
}

// ApplyFile sets the flags that are still unset from the file: all flags, or only DirFlags.
func (l *Layers) ApplyFile(flags *pflag.FlagSet, all bool) error {
	l.FromFile = map[string]bool{}
	var errs []error
	flags.VisitAll(func(f *pflag.Flag) {
		value, set := l.File.Value(f.Name)
		wanted := all || slices.Contains(DirFlags, f.Name)
		if !set || f.Changed || !wanted {
			return
		}

		v := l.File.Vars[EnvName(f.Name)]
		err := errNotExpanded
		if !v.LooksExpanded || !slices.Contains(hostFlags, f.Name) {
			err = setFlag(flags, f.Name, value)
		}
		if err != nil {
			// A failed Set leaves zero, which would cause further errors. The default is always valid.
			_ = f.Value.Set(f.DefValue)
			errs = append(errs, fmt.Errorf("%s: line %d: %s: %w", FilePath, v.Line, v.Name, err))
			return
		}
		l.FromFile[f.Name] = true
	})
	return errors.Join(errs...)
}

// ApplySaved restores the flags that the last launch or `weft set` has saved. The command line and the environment take
// precedence. So does the settings file, unless the flag was saved to override the file's present entry.
func (l *Layers) ApplySaved(flags *pflag.FlagSet, stateDir string) error {
	saved, err := ReadSaved(stateDir)
	// The error is ignored, because the launch itself reports that it needs root.
	if errors.Is(err, fs.ErrPermission) {
		return nil
	}
	if err != nil {
		return err
	}
	return l.apply(saved, flags, stateDir)
}

// KeepSaved is ApplySaved for a launch without --resume, and lists the restored flags in Kept. It ignores a corrupt
// file, which such a launch replaces.
func (l *Layers) KeepSaved(flags *pflag.FlagSet, stateDir string) {
	resumed, err := ResumedValues(stateDir, l.File)
	if err != nil {
		return
	}

	// ResumedValues has read and applied the same file, so neither step fails.
	saved, _ := ReadSaved(stateDir)
	// The router inherits these from its mesh or its state. As flags, they could contradict a mesh that it joins.
	maps.DeleteFunc(saved, func(name string, _ []string) bool {
		return name == "ipalloc-init" || resumed[name].FixedByMesh()
	})
	_ = l.apply(saved, flags, stateDir)
	l.Kept = resumed.List(slices.Sorted(maps.Keys(l.FromSaved)))
}

func (l *Layers) apply(saved Saved, flags *pflag.FlagSet, stateDir string) (err error) {
	l.FromSaved = map[string]bool{}
	if saved.hasOutdatedName(l.File, stateDir) {
		delete(saved, "name")
	}

	for name, values := range saved {
		flag := flags.Lookup(name)
		overridesFile := l.FromFile[name] && saved.overridesFile(name, l.File)
		if settingFlags()[name] == nil {
			continue // saved by another release, or not a flag at all
		}
		if _, off := l.File.turnedOff[name]; off || (flag.Changed && !overridesFile) {
			continue // set for this launch
		}

		// Set would append to a list that the settings file has filled, so a list is replaced instead.
		if list, ok := flag.Value.(pflag.SliceValue); ok {
			err = list.Replace(values)
			flag.Changed = true
		} else if len(values) > 0 {
			err = flags.Set(name, values[0])
		}
		if err != nil {
			return fail(relaunchHint, "--%s of the last launch, in %s: %w", name, SavedPath(stateDir), err)
		}
		l.FromSaved[name] = true
	}
	return nil
}

// Save replaces the saved flags with those from the command line and the environment, and those that were kept.
func (l *Layers) Save(flags *pflag.FlagSet, stateDir string) error {
	saved := Saved{}
	// Visit would skip a list that was restored.
	flags.VisitAll(func(f *pflag.Flag) {
		isGiven := f.Changed && IsSetting(f.Name) && !l.FromFile[f.Name]
		if isGiven || l.FromSaved[f.Name] {
			saved.putFlag(f, l.File)
		}
	})
	return saved.Write(stateDir)
}

// GivenValues returns the settings that a launch has from any source but the defaults, each with its source. The
// sources are the command line, the environment, the settings file, and the saved flags, which a launch or `weft set`
// stores for `weft launch --resume`. savesFlags tells whether the router's next start will find this launch's command
// line and environment among the saved flags, which then count as their source.
func (l *Layers) GivenValues(flags *pflag.FlagSet, savesFlags bool) Values {
	given := Values{}
	for name := range settingFlags() {
		flag := flags.Lookup(name)
		if !flag.Changed {
			continue
		}

		// A saved flag that overrides the settings file is marked in both FromFile and FromSaved, and counts as saved.
		source := SourceCommandLine
		switch {
		case l.FromFile[name] && !l.FromSaved[name]:
			source = SourceFile
		case savesFlags || l.FromSaved[name]:
			source = SourceSaved
		case l.FromEnv[name]:
			source = SourceEnvironment
		}
		given[name] = Setting{name, flag.Value.String(), source}
	}
	return given
}

// ResumedValues returns the settings that `weft launch --resume` would use without flags and variables.
func ResumedValues(stateDir string, file File) (Values, error) {
	boot := &Layers{File: file}
	flags, _ := BlankFlags()
	if err := boot.ApplyFile(flags, true); err != nil {
		return nil, err
	}
	if err := boot.ApplySaved(flags, stateDir); err != nil {
		return nil, err
	}
	return boot.GivenValues(flags, false), nil
}
