package main

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"weft/cmd/weft/internal/settings"
	"weft/cmd/weft/internal/typo"
	"weft/internal/textinput"
)

// applyEnvAndFile sets the flags that are not on the command line from the environment, then from the settings file.
func (a *app) applyEnvAndFile(cmd *cobra.Command) error {
	var errs []error
	if err := a.layers.ApplyEnv(cmd.Flags()); err != nil {
		errs = append(errs, usage(cmd, "%w", err))
	}
	a.namedStateDir = cmd.Flags().Changed("state-dir")
	return errors.Join(append(errs, a.applySettingsFile(cmd))...)
}

// applySettingsFile reads the settings file, and sets the unset flags from it: all flags of launch, and only the
// directories of other commands. An unreadable file is an error only for launch. An unattended launch also takes only
// the directories here, and the rest in applyFileWithFallback.
func (a *app) applySettingsFile(cmd *cobra.Command) (err error) {
	// A command without --run-dir, such as version, takes nothing from the file.
	if cmd.Flags().Lookup("run-dir") == nil {
		return nil
	}

	isLaunch := cmd.Name() == "launch"
	// A command without these flags gets false.
	resume, _ := cmd.Flags().GetBool("resume")
	foreground, _ := cmd.Flags().GetBool("foreground")
	a.unattended = resume && foreground

	a.layers.File, err = settings.ReadFile()
	switch {
	// the file may hold a secret, so only root need be able to read it
	case errors.Is(err, fs.ErrPermission) && a.euid() != 0:
	case a.unattended:
	case err != nil && isLaunch:
		return usageHint(cmd, "correct the file: each line is NAME=VALUE or a # comment", "%w", err)
	case err != nil:
		a.warnf("%v", err)
	}

	if isLaunch {
		// This precedes validation, because a comment often makes its value invalid.
		a.printWarnings(a.layers.File.Warnings(knownVariables(cmd.Root())))
	}
	if err := a.layers.ApplyFile(cmd.Flags(), isLaunch && !a.unattended); err != nil {
		return usage(cmd, "%w", err)
	}
	return nil
}

// peersVariable holds the default peers of a launch, separated by spaces or commas.
const peersVariable = "WEFT_PEERS"

// defaultPeers returns the peers from the environment, or else from the settings file.
func (a *app) defaultPeers() []string {
	inFile := a.layers.File.Vars[peersVariable].Value
	list := cmp.Or(textinput.Value(os.Getenv(peersVariable)), textinput.Value(inFile))
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// knownVariables returns the variables that some command reads.
func knownVariables(root *cobra.Command) []string {
	// WEFT_CIDR is for containers, as in `docker run -e WEFT_CIDR`.
	known := []string{peersVariable, "WEFT_CIDR"}
	for _, c := range withSubcommands(root.Commands()...) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if settings.HasVariable(f) {
				known = append(known, settings.EnvName(f.Name))
			}
		})
	}
	return known
}

// unknownEnvWarnings returns a warning for each WEFT_ variable that no command reads.
func unknownEnvWarnings(root *cobra.Command, env []string) (warnings []string) {
	known := knownVariables(root)
	for _, kv := range slices.Sorted(slices.Values(env)) {
		name, value, _ := strings.Cut(kv, "=")
		if !strings.HasPrefix(name, "WEFT_") || slices.Contains(known, name) || settings.IsLinkVariable(name, value) {
			continue
		}

		text := "environment variable " + name + " is not a weft setting"
		if hint := typo.Hint(name, known); hint != "" {
			text += ": " + hint
		}
		warnings = append(warnings, text)
	}
	return warnings
}
