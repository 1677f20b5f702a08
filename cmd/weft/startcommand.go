package main

import (
	"os"
	"strings"

	"github.com/spf13/cobra"

	"weft/cmd/weft/internal/settings"
)

// startCommand describes the command that runs a router in the foreground. Whatever supervises the router repeats that
// command, so weft set must not change what the command decides: the next restart would undo it.
type startCommand struct {
	ignoresSaved bool // it lacks --resume
	// the settings from its flags, variables and settings file, without the saved flags
	ownSettings settings.Values
}

func (a *app) newStartCommand(cmd *cobra.Command, resume bool) startCommand {
	return startCommand{ignoresSaved: !resume, ownSettings: a.layers.GivenValues(cmd.Flags(), false)}
}

// checkChange returns an error, with the place to make the change instead, if the command fixes one of its settings.
func (s startCommand) checkChange(change settings.Change) error {
	for _, name := range change.Names() {
		if s.ownSettings[name].Source == settings.SourceCommandLine {
			return fail("change the flag in the unit, container or script that starts the router",
				"--%s is fixed by the router's command line", name)
		}
	}
	for _, name := range change.Names() {
		if s.ignoresSaved || s.ownSettings[name].Source == settings.SourceEnvironment {
			return fail(environmentHint(change), "--%s is fixed by the router's environment", name)
		}
	}
	return nil
}

// environmentHint explains how to make a change in the environment of the router that runs in this process.
func environmentHint(change settings.Change) string {
	var set, unset, kubectlUnset []string
	for _, name := range change.Names() {
		if value, ok := change.Set[name]; ok {
			set = append(set, settings.EnvName(name)+"="+settings.ShellValue(value))
		} else {
			unset = append(unset, settings.EnvName(name))
			// kubectl removes a variable whose name ends in a dash.
			kubectlUnset = append(kubectlUnset, settings.EnvName(name)+"-")
		}
	}

	// edits describes the changes in words. option precedes each assignment, as -e does for docker run.
	edits := func(option string) string {
		var parts []string
		if len(set) > 0 {
			parts = append(parts, "with "+option+strings.Join(set, " "+option))
		}
		if len(unset) > 0 {
			parts = append(parts, "without "+strings.Join(unset, ", "))
		}
		return strings.Join(parts, " and ")
	}

	// POD_NAMESPACE is set by packaging/kubernetes.yaml.
	switch namespace := os.Getenv("POD_NAMESPACE"); {
	case namespace != "":
		return "kubectl -n " + namespace + " set env daemonset/weft " + strings.Join(append(set, kubectlUnset...), " ")
	case inImage():
		return "recreate the router's container " + edits("-e ") + "; keep its volumes, which hold the host's identity"
	}
	return "restart the router " + edits("") + " in the environment of its unit or script"
}
