package main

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

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"weft/internal/textinput"
)

// settingsFile holds a host's defaults for `weft launch`. weft parses it itself, also under systemd, so
// that every launch reads it identically. Tests change the path.
var settingsFile = "/etc/default/weft"

// dirFlags are the only settings that commands other than launch take from the file.
var dirFlags = []string{"run-dir", "state-dir"}

// pathFlags name files. In the settings file, relative paths start at the root, as they do for a service.
var pathFlags = append([]string{"password-file", "token-file", "tlscacert", "tlscert", "tlskey"}, dirFlags...)

// settings is the content of the settings file.
type settings struct {
	vars    map[string]textinput.Assignment // the last assignment of each name
	ignored []int                           // lines that are not assignments
}

// readSettings reads the settings file, which is optional.
func readSettings() (settings, error) {
	f, err := os.Open(settingsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return settings{}, nil
	}
	if err != nil {
		return settings{}, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, textinput.MaxEnvFile+1))
	if err != nil {
		return settings{}, err
	}
	all, ignored, err := textinput.EnvFile(b)
	if err != nil {
		return settings{}, fmt.Errorf("%s: %w", settingsFile, err)
	}
	s := settings{map[string]textinput.Assignment{}, ignored}
	for _, a := range all {
		s.vars[a.Name] = a
	}
	return s, nil
}

// value returns the file's value for a flag.
func (s settings) value(flag string) (string, bool) {
	a, set := s.vars[envName(flag)]
	value, set := flagValue(flag, a.Value, set)
	if set && slices.Contains(pathFlags, flag) && value != "-" {
		value = filepath.Join("/", value)
	}
	return value, set
}

// loadSettings reads the settings file for a command and applies it. Only launch fails if it cannot.
func (a *app) loadSettings(cmd *cobra.Command) (err error) {
	if cmd.Flags().Lookup("run-dir") == nil {
		return nil
	}
	launch := cmd.Name() == "launch"
	switch a.settings, err = readSettings(); {
	case errors.Is(err, fs.ErrPermission) && a.euid() != 0: // it may hold a secret
	case err != nil && launch:
		return usageHint(cmd, "correct the file: each line is NAME=VALUE or a # comment", "%w", err)
	case err != nil:
		fmt.Fprintln(a.stderr, "weft: warning:", err)
	}
	if launch {
		a.warnAboutComments() // before validation, because a comment often makes its value invalid
	}
	return a.applySettings(cmd, launch)
}

// applySettings sets the flags that are still unset from the file: all flags, or only dirFlags.
func (a *app) applySettings(cmd *cobra.Command, all bool) error {
	a.fromFile = map[string]bool{}
	var errs []error
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		value, set := a.settings.value(f.Name)
		if !set || f.Changed || !all && !slices.Contains(dirFlags, f.Name) {
			return
		}
		if err := setFlag(cmd, f.Name, value); err != nil {
			v := a.settings.vars[envName(f.Name)]
			errs = append(errs, usage(cmd, "%s: line %d: %s: %w", settingsFile, v.Line, v.Name, err))
			return
		}
		a.fromFile[f.Name] = true
	})
	return errors.Join(errs...)
}

// export adds the file's other variables, such as DOCKER_HOST, to the environment unless they are set.
func (s settings) export() error {
	for name, v := range s.vars {
		if _, set := os.LookupEnv(name); !set && !strings.HasPrefix(name, "WEFT_") {
			if err := os.Setenv(name, v.Value); err != nil {
				return fmt.Errorf("%s: line %d: %w", settingsFile, v.Line, err)
			}
		}
	}
	return nil
}

// warnings lists the lines that have no effect. It quotes no values, which may be secrets.
func (s settings) warnings(root *cobra.Command) (warnings []string) {
	for _, line := range s.ignored {
		warnings = append(warnings, fmt.Sprintf("%s: line %d is ignored: it is not NAME=VALUE", settingsFile, line))
	}
	known := knownVariables(root)
	for _, name := range slices.Sorted(maps.Keys(s.vars)) {
		meant := strings.Replace(strings.ToUpper(name), "WEAVE_", "WEFT_", 1)
		if slices.Contains(known, "WEFT_"+meant) { // such as PEERS, from Weave Net's unit
			meant = "WEFT_" + meant
		}
		if !strings.HasPrefix(meant, "WEFT_") || slices.Contains(known, name) {
			continue
		}
		text := fmt.Sprintf("%s: line %d is ignored: %s is not a setting", settingsFile, s.vars[name].Line, name)
		if hint := didYouMean(meant, known); hint != "" {
			text += ": " + hint
		}
		warnings = append(warnings, text)
	}
	return warnings
}

// warnAboutComments explains that "#" after a value starts no comment, as in systemd's environment files. It quotes no
// values, which may be secrets.
func (a *app) warnAboutComments() {
	for _, name := range slices.Sorted(maps.Keys(a.settings.vars)) {
		if v := a.settings.vars[name]; v.LooksCommented {
			fmt.Fprintf(a.stderr, "weft: warning: %s: line %d: the # and the text after it are part of the value "+
				"of %s: move a comment to a line of its own, or quote the value if the # belongs to it\n",
				settingsFile, v.Line, name)
		}
	}
}
