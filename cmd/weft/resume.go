package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"weft/router"
	"weft/router/statefile"
)

// savedFlags is the content of STATE-DIR/launch.json: the values of each flag, by name. A launch without --resume
// replaces the file, weft set edits it, and a launch with --resume, as at boot, reuses it.
type savedFlags map[string][]string

// overridesKey lists in launch.json, as FLAG=VALUE, the entries of the settings file that saved flags
// overrode. The saved flag keeps winning until that entry is edited.
const overridesKey = "overrides"

const relaunchHint = "launch once without --resume, with all the flags you need, to recreate the file"

func savedFlagsPath(stateDir string) string { return filepath.Join(stateDir, router.LaunchFile) }

// readSavedFlags reads the saved flags. A missing file holds none.
func readSavedFlags(stateDir string) (savedFlags, error) {
	var read savedFlags
	b, err := os.ReadFile(savedFlagsPath(stateDir))
	if err == nil {
		err = json.Unmarshal(b, &read)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fail(relaunchHint, "read the flags of the last launch, %s: %w", savedFlagsPath(stateDir), err)
	}
	saved := savedFlags{} // the file may hold null
	maps.Copy(saved, read)
	return saved, nil
}

func (s savedFlags) write(stateDir string) error {
	b, err := json.Marshal(s)
	if err == nil {
		err = router.WriteFileDurable(savedFlagsPath(stateDir), append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("save the flags for --resume: %w", err)
	}
	return nil
}

// put saves a flag, so that it overrides the present entry of the settings file.
func (s savedFlags) put(f *pflag.Flag, file settings) {
	s.remove(f.Name)
	if value, set := file.value(f.Name); set {
		s[overridesKey] = append(s[overridesKey], f.Name+"="+value)
	}
	if list, ok := f.Value.(pflag.SliceValue); ok {
		s[f.Name] = append([]string{}, list.GetSlice()...)
	} else {
		s[f.Name] = []string{f.Value.String()}
	}
}

func (s savedFlags) remove(name string) {
	delete(s, name)
	s[overridesKey] = slices.DeleteFunc(s[overridesKey], func(o string) bool { return strings.HasPrefix(o, name+"=") })
	if len(s[overridesKey]) == 0 {
		delete(s, overridesKey)
	}
}

// keepFlags replaces the saved flags with those from the command line and the environment.
func (a *app) keepFlags(cmd *cobra.Command, stateDir string) error {
	saved := savedFlags{}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if settingFlags()[f.Name] != nil && !a.fromFile[f.Name] {
			saved.put(f, a.settings)
		}
	})
	return saved.write(stateDir)
}

// resumeFlags restores the saved flags, except those that are set for this launch.
func (a *app) resumeFlags(cmd *cobra.Command, stateDir string) error {
	saved, err := readSavedFlags(stateDir)
	if errors.Is(err, fs.ErrPermission) { // launch reports that it needs root
		return nil
	}
	if err != nil {
		return err
	}
	a.fromSaved = map[string]bool{}
	for name, values := range saved {
		f := cmd.Flag(name)
		inFile, _ := a.settings.value(name)
		overrides := a.fromFile[name] && slices.Contains(saved[overridesKey], name+"="+inFile)
		if settingFlags()[name] == nil || f.Changed && !overrides {
			continue // saved by another release, or set for this launch
		}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			err = list.Replace(values)
			f.Changed = true
		} else if len(values) > 0 {
			err = cmd.Flags().Set(name, values[0])
		}
		if err != nil {
			return fail(relaunchHint, "--%s of the last launch, in %s: %w", name, savedFlagsPath(stateDir), err)
		}
		a.fromSaved[name] = true
	}
	return nil
}

// resumedSettings returns the settings that `weft launch --resume` would use without flags and variables.
func resumedSettings(stateDir string, file settings) (settingValues, error) {
	boot := &app{settings: file}
	cmd, _ := blankLaunch()
	if err := boot.applySettings(cmd, true); err != nil {
		return nil, err
	}
	if err := boot.resumeFlags(cmd, stateDir); err != nil {
		return nil, err
	}
	return boot.givenSettings(cmd, false), nil
}

// launchedBefore reports whether a launch has succeeded with this state directory.
func launchedBefore(stateDir string) bool {
	return fileExists(savedFlagsPath(stateDir)) ||
		fileExists(filepath.Join(stateDir, "token")) && fileExists(filepath.Join(stateDir, statefile.Name))
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// recordLaunch returns the function that saves the flags once the launch has succeeded, and warns about those that
// are lost. Call it before the router starts.
func (a *app) recordLaunch(cmd *cobra.Command, c launchConfig, foreground bool) (launched func()) {
	dir := c.Options.StateDir
	before, _ := resumedSettings(dir, a.settings) // a launch without --resume replaces a corrupt file
	known, hasFile := launchedBefore(dir), fileExists(savedFlagsPath(dir))
	// The unit launches a host that has a settings file with --resume, for which releases up to 0.4.0 saved nothing.
	if c.Options.Resume && known && !hasFile && len(a.settings.vars) == 0 {
		fmt.Fprintln(a.stderr, "weft: warning: the flags of the last launch are not known, "+
			"because release 0.1.0 did not save them: restore them with `weft set`")
	}
	warn := func(lost []setting, problem, remedy string) {
		if len(lost) == 0 {
			return
		}
		text := problem + ": " + flagsOf(lost)
		if lost = slices.DeleteFunc(lost, setting.fixedByMesh); len(lost) > 0 && !foreground {
			text += "; " + remedy + ": weft set " + flagsOf(lost)
		}
		fmt.Fprintln(a.stderr, "weft: warning: "+text)
	}
	return func() {
		var err error
		switch {
		case !c.Options.Resume:
			err = a.keepFlags(cmd, dir)
			dropped := a.droppedFlags(cmd.Context(), before, c.Settings)
			warn(dropped, "this launch dropped saved flags", "to restore them")
		case !known:
			err = savedFlags{}.write(dir)
		}
		if c.Options.Resume {
			unsaved := func(name string) bool { return c.Settings[name].Source == sourceCommandLine }
			typed := slices.DeleteFunc(before.differences(c.Settings), func(name string) bool { return !unsaved(name) })
			warn(c.Settings.list(typed), "flags given with --resume are not saved", "to keep them after a restart")
		}
		if err != nil {
			fmt.Fprintln(a.stderr, "weft: warning:", err)
		}
	}
}

// droppedFlags returns the saved flags that a launch, whose router is running, has neither repeated nor inherited.
func (a *app) droppedFlags(ctx context.Context, before, given settingValues) (dropped []setting) {
	now := given
	if running, err := a.runningSettings(ctx); err == nil {
		now = running.inForce()
	}
	for _, s := range before.list(before.differences(now)) {
		if again, ok := given[s.Name]; s.Source == sourceSaved && (!ok || again.Source == sourceFile) {
			dropped = append(dropped, s)
		}
	}
	return dropped
}
