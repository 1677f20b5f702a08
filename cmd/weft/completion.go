package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"weft/cmd/weft/internal/typo"
)

// completionSetup explains how to load the completion script in each shell.
var completionSetup = map[string]string{
	"bash": `Current session:  source <(weft completion bash)
Permanently:      weft completion bash > /etc/bash_completion.d/weft

This requires the bash-completion package.`,
	"fish": `Current session:  weft completion fish | source
Permanently:      weft completion fish > ~/.config/fish/completions/weft.fish`,
	"powershell": `Current session:  weft completion powershell | Out-String | Invoke-Expression
Permanently:      add that line to your PowerShell profile.`,
	"zsh": `Current session:  source <(weft completion zsh)
Permanently:      weft completion zsh > "${fpath[1]}/_weft"

Completion must be enabled: autoload -U compinit; compinit`,
}

// addCompletionCmd adds cobra's completion command, with help and errors in the style of the other commands.
func addCompletionCmd(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	completion, _, err := root.Find([]string{"completion"})
	if err != nil {
		return
	}

	// cobra has added one subcommand for each shell.
	var shells []string
	for _, shellCmd := range completion.Commands() {
		shells = append(shells, shellCmd.Name())
		shellCmd.Use = shellCmd.Name()
		shellCmd.Short = "Print the completion script for " + shellCmd.Name()
		shellCmd.Long = fmt.Sprintf("Prints the completion script for %s.\n\n%s",
			shellCmd.Name(), completionSetup[shellCmd.Name()])
		shellCmd.Args = noArgs
		shellCmd.DisableFlagsInUseLine = true
		if f := shellCmd.Flag("no-descriptions"); f != nil {
			f.Usage = "omit the descriptions of commands and flags"
		}
	}

	// The usage text presents those subcommands as shells.
	completion.SetUsageTemplate(strings.NewReplacer(
		"\n  {{.CommandPath}} COMMAND", "",
		"Available Commands:", "Shells:",
		"weft help COMMAND", "weft help completion SHELL",
		"for more information about a command", "to see how to load the script",
	).Replace(root.UsageTemplate()))

	slices.Sort(shells)
	shellList := strings.Join(shells, ", ")
	completion.Use = "completion SHELL"
	completion.Short = "Print a shell completion script"
	completion.Long = "Prints the completion script for one of these shells: " + shellList + "."
	completion.Example = "  source <(weft completion bash)"
	completion.DisableFlagsInUseLine = true

	// RunE sees only unknown shells, and reports them itself.
	completion.Args = cobra.ArbitraryArgs
	completion.RunE = func(cmd *cobra.Command, args []string) error {
		hint := "source <(weft completion bash)"
		if len(args) == 0 {
			return usageHint(cmd, hint, "a shell is required: the supported shells are %s", shellList)
		}
		if suggestion := typo.Hint(args[0], shells); suggestion != "" {
			hint = suggestion
		}
		return usageHint(cmd, hint, "no completion for %q: the supported shells are %s", args[0], shellList)
	}
}
