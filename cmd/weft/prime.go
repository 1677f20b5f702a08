package main

import (
	"github.com/spf13/cobra"
)

func newPrimeCmd(a *app) *cobra.Command {
	var alone bool
	cmd := &cobra.Command{
		Use:   "prime [--alone]",
		Short: "Wait until addresses can be allocated",
		Long: `Blocks until this host can allocate IP addresses, which may depend on other hosts.
After two seconds, it prints what it is waiting for.

After a reboot, a host waits up to 10 seconds for another host to confirm its
state, and then allocates from its own address space. It keeps waiting in some
cases, such as after its state file was restored from a backup. If no host is
reachable and you are certain that the local state is current, --alone confirms
it. If the state is stale, addresses may be allocated twice.`,
		Example: "  weft launch host1 && weft prime && weft attach web",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			defer a.showProgress(cmd.Context())()
			return a.client().Prime(cmd.Context(), alone)
		},
	}
	cmd.Flags().BoolVar(&alone, "alone", false, "trust the local state without synchronizing with another host")
	return a.addRunDirFlag(cmd)
}
