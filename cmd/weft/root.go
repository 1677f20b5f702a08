package main

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"weft/api"
	"weft/router"
)

// Command groups in the help text.
const (
	groupRouter     = "router"
	groupContainers = "containers"
	groupNames      = "names"
)

// newRootCmd builds the command tree.
func newRootCmd(a *app) *cobra.Command {
	root := &cobra.Command{
		Use:   "weft",
		Short: "A WireGuard overlay network for Docker hosts, with DNS service discovery",
		Long: `weft is a WireGuard overlay network for Docker hosts, with built-in DNS service
discovery. Each host runs one weft daemon, called the router. Together the hosts
form a mesh.

Every flag can also be set by an environment variable, such as WEFT_RUN_DIR for
--run-dir.`,
		Example: `  weft launch                                 # on the first host: prints the join command
  weft launch weft1-…                         # on every other host
  docker run -d --name web --network weft nginx
  weft status`,
		SilenceErrors: true, // run prints them
		SilenceUsage:  true,
		// cobra would append its suggestions to the error text; weft prints them as hints.
		DisableSuggestions: true,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.applyEnv(cmd); err != nil {
				return err
			}
			a.started = true
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return usage(cmd, "a command is required")
		},
	}
	root.Version = version
	root.SetVersionTemplate("weft {{.Version}}\n")
	root.SetFlagErrorFunc(flagError)
	root.SetUsageTemplate(strings.NewReplacer(
		`{{.CommandPath}} [command] --help`, `weft help COMMAND`,
		`{{.CommandPath}} [command]`, `{{.CommandPath}} COMMAND`,
	).Replace(root.UsageTemplate()))
	root.AddGroup(
		&cobra.Group{ID: groupRouter, Title: "Router Commands:"},
		&cobra.Group{ID: groupContainers, Title: "Container Commands:"},
		&cobra.Group{ID: groupNames, Title: "DNS Commands:"},
	)
	add := func(group string, cmds ...*cobra.Command) {
		for _, c := range cmds {
			c.GroupID = group
			c.DisableFlagsInUseLine = true
			root.AddCommand(c)
		}
	}
	add(groupRouter,
		newLaunchCmd(a), newSetCmd(a), newSettingsCmd(a), newStopCmd(a), newResetCmd(a), newRestoreCmd(a),
		newStatusCmd(a), newReportCmd(a), newDoctorCmd(a), newLogsCmd(a), newPingCmd(a),
		newConnectCmd(a), newForgetCmd(a), newRmpeerCmd(a), newEvictCmd(a), newTokenCmd(a),
		newClientCmd(a), newPrimeCmd(a), newDemoCmd(a))
	add(groupContainers,
		newAttachCmd(a), newDetachCmd(a), newPsCmd(a), newDeniedCmd(a),
		newExposeCmd(a), newHideCmd(a), newEnvCmd(a), newConfigCmd(a), newDockerBridgeIPCmd(a))
	add(groupNames, newDNSArgsCmd(a), newDNSAddCmd(a), newDNSRemoveCmd(a), newDNSLookupCmd(a), newServicesCmd(a))
	add(groupContainers, newCNICmd(a))
	add("", newVersionCmd(a), newNetavarkCmd(a))
	add("", newDeviceCmd(a), newRouterCmd(a), newDemoRespondCmd(), newDemoFetchCmd(a), newManPageCmd(a))
	root.SetHelpCommand(newHelpCmd())
	describeCompletion(root)
	return root
}

// newHelpCmd replaces cobra's help command, which reports an unknown command on stdout and exits with status 0.
func newHelpCmd() *cobra.Command {
	return &cobra.Command{
		Use:                   "help [command]",
		Short:                 "Show help for a command",
		Example:               "  weft help attach",
		DisableFlagsInUseLine: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			root := cmd.Root()
			found, rest, err := root.Find(args)
			if err != nil || len(rest) > 0 {
				return unknownCommand(found, args[len(args)-max(1, len(rest))])
			}
			found.InitDefaultHelpFlag()
			return found.Help()
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			var names []string
			if len(args) == 0 {
				for _, c := range cmd.Root().Commands() {
					if c.IsAvailableCommand() {
						names = append(names, c.Name()+"\t"+c.Short)
					}
				}
			}
			return names, cobra.ShellCompDirectiveNoFileComp
		},
	}
}

// withSubcommands returns commands, each followed by its subcommands. Those of completion are cobra's, and omitted.
func withSubcommands(cmds ...*cobra.Command) (all []*cobra.Command) {
	for _, c := range cmds {
		if all = append(all, c); c.Name() != "completion" {
			all = append(all, c.Commands()...)
		}
	}
	return all
}

// commandName returns the words of a command after "weft", such as "client add".
func commandName(c *cobra.Command) string { return strings.TrimPrefix(c.CommandPath(), "weft ") }

// synopsis returns the usage line of a command, including its parents.
func synopsis(c *cobra.Command) string { return c.Parent().CommandPath() + " " + c.Use }

// socketFlags adds the flags of commands that call the router's API.
func (a *app) socketFlags(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().StringVar(&a.runDir, "run-dir", router.DefaultRunDir, "directory of the router's API socket")
	return cmd
}

func (a *app) client() *api.Client { return api.NewClient(socketPath(a.runDir)) }

func socketPath(runDir string) string { return filepath.Join(runDir, "weft.sock") }

// needRoot returns an error unless the process runs as root.
func (a *app) needRoot(command string) error {
	if a.euid() == 0 {
		return nil
	}
	return fail("sudo weft "+command, "weft %s needs root privileges to configure this host", command)
}

// args validates the number of arguments; a negative most means no limit. wanted describes them in the error.
func args(least, most int, wanted string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < least || most >= 0 && len(args) > most {
			return usage(cmd, "weft %s takes %s", commandName(cmd), wanted)
		}
		return nil
	}
}

func newVersionCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "version [--json]",
		Short:   "Print the version of weft",
		Example: "  weft version",
		Args:    args(0, 0, "no arguments"),
		RunE: func(*cobra.Command, []string) error {
			if a.asJSON {
				return a.printJSON(map[string]string{"version": version})
			}
			_, err := fmt.Fprintln(a.stdout, "weft "+version)
			return err
		},
	}
	return a.jsonFlag(cmd)
}
