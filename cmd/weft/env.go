package main

import (
	"cmp"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"weft/internal/textinput"
)

// envName returns the environment variable that sets a flag.
func envName(flag string) string {
	return "WEFT_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// emptyDisables lists the flags for which an empty value disables the feature. For other flags, an empty variable
// counts as unset.
var emptyDisables = []string{"ipalloc-range", "http-addr", "metrics-addr"}

// flagValue normalizes a variable's value for a flag, and reports whether it counts as set.
func flagValue(flag, value string, set bool) (string, bool) {
	if flag != "password" { // readSecret needs it verbatim
		value = textinput.Value(value)
	}
	return value, set && flag != "help" && (value != "" || slices.Contains(emptyDisables, flag))
}

// setFlag sets a flag that was not given on the command line.
func setFlag(cmd *cobra.Command, name, value string) error {
	err := cmd.Flags().Set(name, value)
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		return badValue(bad)
	}
	return err
}

// applyEnv sets the flags that are not on the command line from the environment, then from the settings file.
func (a *app) applyEnv(cmd *cobra.Command) error {
	a.fromEnv = map[string]bool{}
	var errs []error
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		value, set := os.LookupEnv(envName(f.Name))
		value, set = flagValue(f.Name, value, set)
		if !set || f.Changed || isLinkVariable(envName(f.Name), value) {
			return
		}
		if err := setFlag(cmd, f.Name, value); err != nil {
			errs = append(errs, usage(cmd, "environment variable %s: %w", envName(f.Name), err))
			return
		}
		a.fromEnv[f.Name] = true
	})
	errs = append(errs, a.loadSettings(cmd))
	for _, name := range dirFlags {
		if f := cmd.Flag(name); f != nil && f.Value.String() == "" {
			errs = append(errs, usage(cmd, "--%s is empty: specify a directory, or omit it for %s", name, f.DefValue))
		}
	}
	return errors.Join(errs...)
}

// linkVariable matches the variables that Docker links and Kubernetes inject for a container or service named
// weft.
var linkVariable = regexp.MustCompile(`^WEFT_(ENV_.+|SERVICE_(HOST|PORT.*)|PORT_[0-9]+_(TCP|UDP|SCTP).*)$`)

// isLinkVariable reports whether a variable describes such a container or service, rather than a weft setting.
func isLinkVariable(name, value string) bool {
	return linkVariable.MatchString(name) || name == envName("port") && strings.Contains(value, "://") ||
		name == envName("name") && strings.HasPrefix(value, "/")
}

// peersVariable holds the default peers of a launch, separated by spaces or commas.
const peersVariable = "WEFT_PEERS"

// defaultPeers returns the peers from the environment, or else from the settings file.
func (a *app) defaultPeers() []string {
	list := cmp.Or(textinput.Value(os.Getenv(peersVariable)), textinput.Value(a.settings.vars[peersVariable].Value))
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// knownVariables returns the variables that some command reads.
func knownVariables(root *cobra.Command) []string {
	known := []string{peersVariable, "WEFT_CIDR"} // the latter is for containers: `docker run -e WEFT_CIDR`
	for _, c := range withSubcommands(root.Commands()...) {
		c.Flags().VisitAll(func(f *pflag.Flag) { known = append(known, envName(f.Name)) })
	}
	return known
}

// unknownEnv returns a warning for each WEFT_ variable that no command reads.
func unknownEnv(root *cobra.Command, env []string) (warnings []string) {
	known := knownVariables(root)
	for _, kv := range slices.Sorted(slices.Values(env)) {
		name, value, _ := strings.Cut(kv, "=")
		if !strings.HasPrefix(name, "WEFT_") || slices.Contains(known, name) || isLinkVariable(name, value) {
			continue
		}
		text := "environment variable " + name + " is not a weft setting"
		if hint := didYouMean(name, known); hint != "" {
			text += ": " + hint
		}
		warnings = append(warnings, text)
	}
	return warnings
}
