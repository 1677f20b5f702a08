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
	"weft/internal/multierr"
	"weft/internal/textinput"
)

// FilePath holds a host's defaults for `weft launch`. weft parses it itself, also under systemd, so
// that every launch reads it identically. Tests change the path.
var FilePath = "/etc/default/weft"

// DirFlags are the only settings that commands other than launch take from the file.
var DirFlags = []string{"run-dir", "state-dir"}

// PathFlags name files. In the settings file, relative paths start at the root, as they do for a service.
var PathFlags = append([]string{"password-file", "token-file", "tlscacert", "tlscert", "tlskey"}, DirFlags...)

// hostFlags name hosts, so shell syntax in their values is a mistake. In a password or a pattern, it is ordinary text.
var hostFlags = []string{
	"nickname", "name", "host", "advertise-address", "ipalloc-init", "http-addr", "metrics-addr", "docker-api",
	"proxy-listen", "dns-domain", "dns-upstream", "dns-forward", "dns-rewrite", "dns-listen-address",
}

var errNotExpanded = errors.New("no shell reads this file, so nothing expands $ or `: write the value itself")

// File is the content of the settings file.
type File struct {
	Vars         map[string]textinput.Assignment // the last assignment of each name
	ignoredLines []textinput.Assignment          // lines that are not assignments
	readErr      error                           // what ReadFile has returned
	turnedOff    map[string]string               // the offValues that FallBack has applied
	replaced     map[string]bool                 // the settings whose entries FallBack has changed
}

// ReadFile reads the settings file, which is optional. Even with an error, the result holds the well-formed lines.
func ReadFile() (File, error) {
	file := File{Vars: map[string]textinput.Assignment{}, turnedOff: map[string]string{}, replaced: map[string]bool{}}
	file.readErr = file.read()
	return file, file.readErr
}

func (f *File) read() error {
	file, err := os.Open(FilePath)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()

	// Read one byte more than the limit, so that EnvFile can reject a file that is too large.
	b, err := io.ReadAll(io.LimitReader(file, textinput.MaxEnvFile+1))
	if err != nil {
		return err
	}

	assignments, ignored, err := textinput.EnvFile(b)
	f.ignoredLines = ignored
	// As in a shell, the last assignment of a name wins.
	for _, a := range assignments {
		f.Vars[a.Name] = a
	}

	errs := multierr.Split(err)
	for i, e := range errs {
		errs[i] = fmt.Errorf("%s: %w", FilePath, e)
	}
	return errors.Join(errs...)
}

// Value returns the file's value for a flag.
func (f File) Value(flag string) (string, bool) {
	a, set := f.Vars[EnvName(flag)]
	value, set := normalizeVariable(flag, a.Value, set)
	if set && slices.Contains(PathFlags, flag) && value != "-" {
		value = filepath.Join("/", value)
	}
	return value, set
}

// Export adds the file's other variables, such as DOCKER_HOST, to the environment unless they are set.
func (f File) Export() error {
	for name, v := range f.Vars {
		if _, set := os.LookupEnv(name); !set && !strings.HasPrefix(name, "WEFT_") {
			if err := os.Setenv(name, v.Value); err != nil {
				return fmt.Errorf("%s: line %d: %w", FilePath, v.Line, err)
			}
		}
	}
	return nil
}

// Warnings lists the lines that set nothing, or probably not what was meant. It quotes no values, which may be
// secrets. known lists the variables that some command reads.
func (f File) Warnings(known []string) (warnings []string) {
	warn := func(line int, reason, meant string) {
		text := fmt.Sprintf("%s: line %d is ignored: %s", FilePath, line, reason)
		if hint := typo.Hint(meant, known); hint != "" {
			text += ": " + hint + f.describeFallback(flagsNamedIn(hint)[0])
		}
		warnings = append(warnings, text)
	}

	for _, a := range f.ignoredLines {
		warn(a.Line, "it is not NAME=VALUE", strings.ToUpper(a.Name))
	}

	for _, name := range slices.Sorted(maps.Keys(f.Vars)) {
		// As in systemd's environment files, "#" after a value starts no comment.
		if v := f.Vars[name]; v.LooksCommented {
			warnings = append(warnings, fmt.Sprintf("%s: line %d: the # and the text after it are part of the value "+
				"of %s: move a comment to a line of its own, or quote the value if the # belongs to it",
				FilePath, v.Line, name))
		}

		// This is only a warning, because a bad line for another program's variable would stop the router at boot.
		if v := f.Vars[name]; v.LooksExpanded && name == "DOCKER_HOST" {
			warnings = append(warnings, fmt.Sprintf("%s: line %d: %s: %v", FilePath, v.Line, name, errNotExpanded))
		}

		// Guess which variable was meant, in case the name is in lower case or has Weave Net's prefix.
		meant := strings.Replace(strings.ToUpper(name), "WEAVE_", "WEFT_", 1)
		// The name may lack the prefix, as PEERS from Weave Net's unit does.
		if slices.Contains(known, "WEFT_"+meant) {
			meant = "WEFT_" + meant
		}

		// Other variables, such as DOCKER_HOST, are exported to the router, so they do have an effect.
		isMeantForWeft := strings.HasPrefix(meant, "WEFT_") || typo.Hint(meant, known) != ""
		if isMeantForWeft && !slices.Contains(known, name) {
			warn(f.Vars[name].Line, name+" is not a setting", meant)
		}
	}
	return warnings
}
