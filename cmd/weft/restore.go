package main

import (
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"weft/router"
)

func newRestoreCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore the state from a corrupt state file",
		Long: `Rebuilds the state file from everything that can be read from FILE, which must be
in the state directory. FILE is either the state file itself or a corrupt one that
weft has set aside, as reported by weft status and the log. FILE is kept, and so is
the previous state file, under another name. The router must be stopped.`,
		Example: "  weft stop && weft restore /var/lib/weft/state.db.damaged-dh1zk0vbh8g7; weft start",
		Args:    argCount(1, 1, "one file"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.needRoot("restore"); err != nil {
				return err
			}

			// Restore itself refuses to work beside a router that listens in this run directory. The socket's file
			// alone does not prove that there is one, because a crashed router leaves it behind.
			if process, err := a.client().Process(cmd.Context()); err == nil {
				process.Close()
			} else if err := a.checkStateUnused(cmd.Context(), filepath.Dir(args[0])); err != nil {
				return err
			}

			whole, err := router.Restore(a.runDir, args[0])
			if err != nil {
				return err
			}

			if whole {
				a.notef("the state was fully restored; next, run: weft start")
				return nil
			}
			fmt.Fprintln(a.stderr, `weft: the state was partially restored; next, run: weft start
weft: no new addresses are allocated until another host is reached; if there is none, run: weft prime --alone`)
			return nil
		},
	}
	return a.addRunDirFlag(cmd)
}
