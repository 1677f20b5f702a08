package main

import (
	"github.com/spf13/cobra"

	"weft/platform/netavark"
)

// newNetavarkCmd returns the hidden command that Podman runs through the script packaging/netavark.
func newNetavarkCmd(a *app) *cobra.Command {
	return &cobra.Command{
		Use:    "netavark",
		Short:  "Act as a netavark plugin (started by Podman)",
		Hidden: true,
		Args:   cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			return netavark.Plugin{
				Version:  version,
				Rootless: netavark.Rootless(),
				Stdin:    a.stdin,
				Stdout:   a.stdout,
				Stderr:   a.stderr,
				Describe: netavark.Describe,
			}.Run(cmd.Context(), args)
		},
	}
}
