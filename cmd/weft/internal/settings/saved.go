package settings

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"weft/router"
)

// Saved is the content of STATE-DIR/launch.json: the values of each flag, by name. A launch without --resume adds
// its flags, or with --foreground replaces the file. weft set edits it, and a launch with --resume only reuses it.
type Saved map[string][]string

// overridesKey lists in launch.json, as FLAG=VALUE, the entries of the settings file that saved flags
// overrode. The saved flag keeps winning until that entry gets a new value.
const overridesKey = "overrides"

const relaunchHint = "launch once without --resume, with all the flags you need, to recreate the file"

// SavedPath returns the path of the saved flags.
func SavedPath(stateDir string) string { return filepath.Join(stateDir, router.LaunchFile) }

// ReadSaved reads the saved flags. A missing file holds none.
func ReadSaved(stateDir string) (Saved, error) {
	var read Saved
	b, err := os.ReadFile(SavedPath(stateDir))
	if err == nil {
		err = json.Unmarshal(b, &read)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fail(relaunchHint, "read the flags of the last launch, %s: %w", SavedPath(stateDir), err)
	}

	saved := Saved{} // the file may hold null
	maps.Copy(saved, read)
	return saved, nil
}

// Write replaces the file atomically.
func (s Saved) Write(stateDir string) error {
	b, err := json.Marshal(s)
	if err == nil {
		err = router.WriteFileDurable(SavedPath(stateDir), append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("save the flags for --resume: %w", err)
	}
	return nil
}

// putFlag saves a flag, so that it overrides the present entry of the settings file.
func (s Saved) putFlag(f *pflag.Flag, file File) {
	s.removeFlag(f.Name)
	if value, set := file.Value(f.Name); set {
		s[overridesKey] = append(s[overridesKey], f.Name+"="+value)
	}
	if list, ok := f.Value.(pflag.SliceValue); ok {
		s[f.Name] = append([]string{}, list.GetSlice()...)
	} else {
		s[f.Name] = []string{f.Value.String()}
	}
}

func (s Saved) removeFlag(name string) {
	delete(s, name)
	s.forgetOverride(name)
}

// forgetOverride removes the record of the entry that a flag overrode, and reports whether there was one.
func (s Saved) forgetOverride(name string) bool {
	before := s[overridesKey]
	after := slices.DeleteFunc(before, func(o string) bool { return strings.HasPrefix(o, name+"=") })
	s[overridesKey] = after
	if len(after) == 0 {
		delete(s, overridesKey)
	}
	return len(after) < len(before)
}

// EndOverrides updates the saved flags after edits of the settings file. A saved flag overrides only the entry that the
// file had when the flag was saved, and an edit of that entry must end the override for good. Otherwise, undoing the
// edit would bring the flag back.
//
// replaced lists the flags that it has deleted, because their entry was added or changed. kept lists those whose entry
// was deleted. They stay saved, because the default may expose more than either value did, but they no longer override
// that entry.
func EndOverrides(stateDir string, file File) (replaced, kept []string, err error) {
	saved, err := ReadSaved(stateDir)
	if err != nil {
		return nil, nil, err
	}

	if saved.hasOutdatedName(file, stateDir) {
		saved.removeFlag("name")
		saved.removeFlag("nickname")
		replaced = append(replaced, "nickname")
	}

	for _, name := range Names() {
		_, isSaved := saved[name]
		_, inFile := file.Value(name)
		// Nothing has changed for a flag that still overrides the entry that it was saved against. Nor is a bad line
		// an edit: after its repair, the entry may be the same as before.
		if !isSaved || file.replaced[name] || saved.overridesFile(name, file) {
			continue
		}
		if inFile {
			saved.removeFlag(name)
			replaced = append(replaced, name)
		} else if saved.forgetOverride(name) {
			kept = append(kept, name)
		}
	}

	// Most launches change nothing, and then do not write the file.
	if len(replaced) == 0 && len(kept) == 0 {
		return nil, nil, nil
	}
	return replaced, kept, saved.Write(stateDir)
}

// overridesFile reports whether a flag was saved while the settings file had its present entry.
func (s Saved) overridesFile(name string, file File) bool {
	value, set := file.Value(name)
	return set && slices.Contains(s[overridesKey], name+"="+value)
}
