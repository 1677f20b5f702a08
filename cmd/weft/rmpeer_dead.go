package main

import (
	"context"
	"fmt"
	"time"

	"weft/api/report"
	"weft/api/routerclient"
	"weft/internal/nicknames"
	"weft/router/addrspace"
)

// removeDeadPeers implements `weft rmpeer --dead`: it lists the hosts that have been failed for olderThan, and removes
// them.
func (a *app) removeDeadPeers(ctx context.Context, olderThan time.Duration, force bool) error {
	if olderThan < addrspace.MinAbsence {
		olderThan = addrspace.MinAbsence
		a.warnf("using --older-than %v, "+
			"the shortest absence after which a host can be removed", olderThan)
	}

	dead, err := a.client().DeadPeers(ctx, olderThan)
	if err != nil {
		return err
	}
	if len(dead) == 0 {
		if a.asJSON {
			return a.printJSON([]routerclient.RemovedPeer{})
		}
		fmt.Fprintf(a.stdout, "no host has been failed for %v since this router started\n", olderThan)
		return nil
	}

	if !a.asJSON {
		for _, d := range dead {
			fmt.Fprintf(a.stdout, "%s has been failed for %v\n",
				report.OneLine(nicknames.Label(d.Peer, d.Nickname)), time.Duration(d.Seconds)*time.Second)
		}
	}
	if force {
		a.warnf("--force asks no other host: " +
			"if one of these is running or returns, its addresses are allocated twice")
	}

	// The router selects the hosts again, and removes all of them in one request.
	const note = "weft: waiting for the takeovers, which are decided one at a time\n"
	stopWatching := a.watchTakeovers(ctx, note)
	result, err := a.client().RemoveDeadPeers(ctx, olderThan, force)
	stopWatching()

	switch {
	case err != nil:
		return err
	case a.asJSON:
		err = a.printJSON(result.Removed)
	default:
		for _, r := range result.Removed {
			fmt.Fprintf(a.stdout, "%d IPs taken over from %s\n", r.IPs, r.Peer)
		}
	}

	a.noteKeptHomes(ctx, result.Removed)

	// The router may have removed only some of the hosts. The response then says why the others remain.
	if result.Error != "" {
		return fail(result.Hint, "%s", result.Error)
	}
	return err
}
