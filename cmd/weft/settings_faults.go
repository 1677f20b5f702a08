package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"weft/api/doctor"
	"weft/cmd/weft/internal/settings"
	"weft/router"
)

// applyFileWithFallback applies the settings file to an unattended launch. A member starts despite bad lines, because
// Docker and the containers would otherwise wait for a router that never comes. fixed holds the settings of the command
// line and the environment.
func (a *app) applyFileWithFallback(cmd *cobra.Command, fixed settings.Values, stateDir string) error {
	if !fileExists(settings.FilePath) {
		return nil
	}

	file := a.layers.File
	faults := file.Faults(fixed, stateDir)
	// A bad token among the peers is a bad secret, which the launch refuses.
	if err := a.checkFilePeers(); err != nil && !anyCaseTokenPrefix.MatchString(file.Vars[peersVariable].Value) {
		faults = append(faults, err)
	}

	fellBack := launchedBefore(stateDir) && file.FallBack(faults, file.Warnings(knownVariables(cmd.Root())), stateDir)
	switch err := errors.Join(faults...); {
	case err == nil:
	case fellBack:
		a.warnf("%v\nthose settings keep their last good values, or their feature is off", err)
	default:
		return usage(cmd, "%w", err)
	}
	return a.layers.ApplyFile(cmd.Flags(), true)
}

// checkFilePeers validates the peers in the settings file. It quotes none, because it may be a corrupt token.
func (a *app) checkFilePeers() error {
	v, inFile := a.layers.File.Vars[peersVariable]
	if _, err := parsePeers(a.defaultPeers()); err != nil && inFile {
		return fmt.Errorf("%s: line %d: %s has an invalid peer or join token", settings.FilePath, v.Line, v.Name)
	}
	return nil
}

// checkFileSecret validates the secret in the settings file. It reads no file that this names, because a member starts
// without that.
func (a *app) checkFileSecret() (err error) {
	given := ""
	for _, name := range secretFlagNames {
		value, set := a.layers.File.Value(name)
		switch {
		case !set:
			continue
		case given != "":
			err = fmt.Errorf("%s is set too, but a mesh has one secret", settings.EnvName(given))
		case name == "token":
			err = a.useToken(value, new(peerArgs), new(router.Options))
		}

		if err != nil {
			v := a.layers.File.Vars[settings.EnvName(name)]
			return fmt.Errorf("%s: line %d: %s: %w", settings.FilePath, v.Line, v.Name, err)
		}
		given = name
	}
	return nil
}

// fileProblems describes the bad and the ignored lines of the settings file, as the router's next start will find them.
// It does not know the settings of a systemd drop-in, so the file must be valid without them.
func (a *app) fileProblems(cmd *cobra.Command, stateDir string) []string {
	// Other users cannot read the saved flags, without which valid lines may seem to conflict.
	if a.euid() != 0 || !fileExists(settings.FilePath) {
		return nil
	}

	problems := a.layers.File.Warnings(knownVariables(cmd.Root()))
	for _, err := range append(a.layers.File.Faults(nil, stateDir), a.checkFilePeers(), a.checkFileSecret()) {
		if err != nil {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// examineSettingsFile returns fileProblems as findings of doctor.
func (a *app) examineSettingsFile(cmd *cobra.Command, stateDir string) (found []doctor.Result) {
	host, _ := os.Hostname()
	for _, text := range a.fileProblems(cmd, stateDir) {
		found = append(found, doctor.Result{
			Host: host, Check: "settings", Text: text, Try: "correct the line, and restart the router",
		})
	}
	return found
}
