package main

import (
	"strings"

	"github.com/spf13/cobra"

	"weft/api/routerclient"
)

func newPortsCmd(a *app) *cobra.Command {
	return a.addCommonFlags(&cobra.Command{
		Use:   "ports [word] [--json]",
		Short: "List the published ports and imports of all hosts",
		Long: `Lists what 'weft expose --publish' and '--import' forward on all hosts. With a word,
it lists only the lines that contain it. STATE is one of:

  open        it accepts connections; its target is not probed
  no-backend  no container is ready to get them; --json says why
  failed      it cannot be opened; 'weft doctor HOST' says why
  unknown     its host has not answered

Ports that Docker publishes with -p are not listed.`,
		Example: `  weft ports
  weft ports 8080`,
		Args: argCount(0, 1, "at most one word"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.printListing(cmd.Context(), routerclient.Ports(strings.Join(args, "")))
		},
	})
}
