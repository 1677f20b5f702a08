package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"text/template"

	"github.com/spf13/cobra"

	"weft/api"
	"weft/api/routerclient"
	"weft/cmd/weft/internal/settings"
	"weft/cmd/weft/internal/typo"
)

// statusTables are the tables that `weft status` can show.
var statusTables = []string{"targets", "connections", "peers", "dns", "ipam", "routes", "homes"}

func newStatusCmd(a *app) *cobra.Command {
	var web bool
	cmd := &cobra.Command{
		Use:   "status [targets|connections|peers|dns|ipam|routes|homes] [--web] [--json]",
		Short: "Show the status of the router and the mesh",
		Long: `Shows an overview of this host's router, or one of these tables:

  targets      peer addresses that this host connects to
  connections  tunnels, with the reason for any that are down
  peers        members of the mesh
  dns          DNS records, with their address, container and host;
               weave:extern marks a record without a container, as in Weave Net
  ipam         each host's share of the address range
  routes       prefixes outside the mesh, their gateways, and why any is not in use
  homes        each host's copy of a Compose service with state, and its role: home,
               replica, superseded (it has no DNS name) or shared (several answer)

--web prints the URL of the web UI, which shows the same information live and
listens on loopback only. For remote access: ssh -L 6784:127.0.0.1:6784 HOST`,
		Example: `  weft status
  weft status connections
  weft status --web`,
		ValidArgs: statusTables,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return usage(cmd, "weft status shows one table at a time")
			}
			if len(args) == 1 && !slices.Contains(statusTables, args[0]) {
				return usageHint(cmd, typo.Hint(args[0], statusTables), "unknown table %q", args[0])
			}
			if len(args) == 1 && web {
				return usage(cmd, "weft status --web takes no table: the web UI shows all of them")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if web {
				return a.printWebURL(cmd.Context())
			}

			// There is at most one argument. Without one, the empty name selects the overview.
			err := a.printListing(cmd.Context(), routerclient.Status(strings.Join(args, "")))
			if errors.Is(err, api.ErrNotRunning) {
				// The connections of published and imported ports can outlive the router.
				a.warnOfForwarders()
			}
			return err
		},
	}

	cmd.Flags().BoolVar(&web, "web", false, "print the URL of the web UI")
	// WEFT_WEB is ignored if the command line names a table.
	settings.YieldVariable(cmd.Flag("web"), settings.Arguments)
	return a.addCommonFlags(cmd)
}

// printWebURL prints the URL of the web UI.
func (a *app) printWebURL(ctx context.Context) error {
	r, err := a.client().ReportForDisplay(ctx)
	if err != nil {
		return err
	}
	if r.Router.Page == "" {
		return fail("weft set --http-addr 127.0.0.1:6784",
			"the web UI is disabled, because the router was launched with an empty --http-addr")
	}

	return a.printResult(map[string]string{"page": r.Router.Page}, r.Router.Page)
}

func newReportCmd(a *app) *cobra.Command {
	var format string
	cmd := &cobra.Command{
		Use:   "report [-f template]",
		Short: "Print the router's full state as JSON",
		Long: `Prints the router's full state as JSON, or formats it with a Go template
(text/template). In a template, {{json .X}} prints a field as JSON.`,
		Example: `  weft report
  weft report -f '{{.Router.ID}}'
  weft report -f '{{range .Router.Peers}}{{.Nickname}} {{.State}}{{"\n"}}{{end}}'
  weft report -f '{{json .DNS.Entries}}'`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if format != "" && a.asJSON {
				a.warnf("--format has no effect with --json")
			}

			// Without a template, the report is always JSON.
			if format == "" || a.asJSON {
				a.asJSON = true
				return a.printListing(cmd.Context(), routerclient.FullReport)
			}

			t, err := template.New("report").Funcs(template.FuncMap{"json": toJSON}).Parse(format)
			if err != nil {
				return parseTemplateError(cmd, err)
			}
			r, err := a.client().ReportForDisplay(cmd.Context())
			if err != nil {
				return err
			}

			// Render into a buffer, so that a template that fails halfway prints nothing.
			var out strings.Builder
			if err := t.Execute(&out, r); err != nil {
				return execTemplateError(cmd, err)
			}
			return a.println(strings.TrimSuffix(out.String(), "\n"))
		},
	}

	cmd.Flags().StringVarP(&format, "format", "f", "", "format the output with a Go template")
	a.addJSONFlag(cmd)
	settings.YieldVariable(cmd.Flag("json"), "format")
	return a.addRunDirFlag(cmd)
}

func newPsCmd(a *app) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "ps [--all | container…] [--json]",
		Short: "List attached containers",
		Long: `Lists the containers on this host that are attached to the mesh, with their ID, MAC
address and IP addresses. A container given as an argument is shown even if it is
stopped.

With --all, it lists the host, ID, state, addresses and DNS names of the containers
on all hosts, including stopped containers on this host. Containers on other hosts
are listed only if they have a DNS name.`,
		Example: `  weft ps
  weft ps web db
  weft ps --all`,
		Args: func(cmd *cobra.Command, args []string) error {
			if all && len(args) > 0 {
				return usage(cmd, "weft ps --all takes no containers")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if all {
				return a.printListing(cmd.Context(), routerclient.AllAttached)
			}
			return a.printListing(cmd.Context(), routerclient.Attached(args))
		},
	}

	cmd.Flags().BoolVarP(&all, "all", "a", false, "list the containers of all hosts")
	settings.YieldVariable(cmd.Flag("all"), settings.Arguments)
	return a.addCommonFlags(cmd)
}
