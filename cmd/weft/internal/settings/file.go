package settings

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"weft/cmd/weft/internal/typo"
	"weft/internal/textinput"
)

// FilePath holds a host's defaults for `weft launch`. weft parses it itself, also under systemd, so
// that every launch reads it identically. Tests change the path.
var FilePath = "/etc/default/weft"

// DirFlags are the only settings that commands other than launch take from the file.
var DirFlags = []string{"run-dir", "state-dir"}

// PathFlags name files. In the settings file, relative paths start at the root, as they do for a service.
var PathFlags = append([]string{"password-file", "token-file", "tlscacert", "tlscert", "tlskey"}, DirFlags...)

// File is the content of the settings file.
type File struct {
	Vars         map[string]textinput.Assignment // the last assignment of each name
	ignoredLines []int                           // lines that are not assignments
}

// ReadFile reads the settings file, which is optional.
func ReadFile() (File, error) {
	f, err := os.Open(FilePath)
	if errors.Is(err, fs.ErrNotExist) {
		return File{}, nil
	}
	if err != nil {
		return File{}, err
	}
	defer f.Close()

	// Read one byte more than the limit, so that EnvFile can reject a file that is too large.
	b, err := io.ReadAll(io.LimitReader(f, textinput.MaxEnvFile+1))
	if err != nil {
		return File{}, err
	}
	assignments, ignored, err := textinput.EnvFile(b)
	if err != nil {
		return File{}, fmt.Errorf("%s: %w", FilePath, err)
	}

	file := File{map[string]textinput.Assignment{}, ignored}
	// As in a shell, the last assignment of a name wins.
	for _, a := range assignments {
		file.Vars[a.Name] = a
	}
	return file, nil
}

// Value returns the file's value for a flag.
func (s File) Value(flag string) (string, bool) {
	a, set := s.Vars[EnvName(flag)]
	value, set := normalizeVariable(flag, a.Value, set)
	if set && slices.Contains(PathFlags, flag) && value != "-" {
		value = filepath.Join("/", value)
	}
	return value, set
}

// Export adds the file's other variables, such as DOCKER_HOST, to the environment unless they are set.
func (s File) Export() error {
	for name, v := range s.Vars {
		if _, set := os.LookupEnv(name); !set && !strings.HasPrefix(name, "WEFT_") {
			if err := os.Setenv(name, v.Value); err != nil {
				return fmt.Errorf("%s: line %d: %w", FilePath, v.Line, err)
			}
		}
	}
	return nil
}

// Warnings lists the lines that have no effect. It quotes no values, which may be secrets. known lists the
// variables that some command reads.
func (s File) Warnings(known []string) (warnings []string) {
	for _, line := range s.ignoredLines {
		warnings = append(warnings, fmt.Sprintf("%s: line %d is ignored: it is not NAME=VALUE", FilePath, line))
	}

	for _, name := range slices.Sorted(maps.Keys(s.Vars)) {
		// Guess which variable was meant, in case the name is in lower case or has Weave Net's prefix.
		meant := strings.Replace(strings.ToUpper(name), "WEAVE_", "WEFT_", 1)
		// The name may lack the prefix, as PEERS from Weave Net's unit does.
		if slices.Contains(known, "WEFT_"+meant) {
			meant = "WEFT_" + meant
		}

		// Other variables, such as DOCKER_HOST, are exported to the router, so they do have an effect.
		if !strings.HasPrefix(meant, "WEFT_") || slices.Contains(known, name) {
			continue
		}

		text := fmt.Sprintf("%s: line %d is ignored: %s is not a setting", FilePath, s.Vars[name].Line, name)
		if hint := typo.Hint(meant, known); hint != "" {
			text += ": " + hint
		}
		warnings = append(warnings, text)
	}
	return warnings
}
