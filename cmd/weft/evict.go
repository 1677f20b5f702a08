package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"weft/api"
	"weft/api/routerclient"
	"weft/internal/nicknames"
)

func newEvictCmd(a *app) *cobra.Command {
	var force, undo bool
	cmd := &cobra.Command{
		Use:   "evict [--force | --undo] host…",
		Short: "Permanently remove lost or stolen hosts from the mesh",
		Long: `Revokes the membership of hosts, given by nickname or peer ID. Within seconds, all
members drop their traffic and remove their DNS names. The mesh secret is rotated
as by weft token --rotate, so earlier tokens and passwords admit no new hosts.
Hosts that joined in the last 30 days are listed: evict any that you do not
recognize, because an attacker may have added them.

The evicted hosts' addresses are taken over as by weft rmpeer, and --force has the
same meaning. To bring back a host that was evicted by mistake, run
weft reset --force on it and join with a new token.

--undo readmits, on this host only, hosts whose eviction was issued by a host that
is evicted itself, such as a stolen one.
weft status prints the command when it is needed.`,
		Example: "  weft evict host3",
		Args:    argCount(1, -1, "the hosts to evict"),
		RunE: func(cmd *cobra.Command, names []string) error {
			switch {
			case undo && force:
				return usage(cmd, "--undo takes over no addresses, so --force does not apply")
			case undo:
				return a.undoEviction(cmd.Context(), names)
			}
			return a.evictHosts(cmd.Context(), names, force)
		},
	}

	cmd.Flags().BoolVar(&force, "force", false, "take over their addresses without a majority")
	cmd.Flags().BoolVar(&undo, "undo", false, "readmit hosts whose eviction was issued by an evicted host")
	return a.addCommonFlags(cmd)
}

// evictHosts revokes the membership of the named hosts, and then takes over their addresses. It evicts all hosts before
// the first takeover, because one takeover may depend on another.
func (a *app) evictHosts(ctx context.Context, names []string, force bool) error {
	var evicted []evictedHost
	var ids []string
	var errs []error
	for _, name := range names {
		eviction, err := a.client().Evict(ctx, name)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		evicted = append(evicted, newEvictedHost(eviction))
		ids = append(ids, eviction.Peer)

		if !a.asJSON {
			fmt.Fprintf(a.stdout, "%s is evicted: `weft token` prints the new token\n", eviction.Peer)
		}

		// Some members have not received the new secret. Those in Open also still have a tunnel to the evicted host.
		a.printOfflineHosts(eviction.Away)
		for _, member := range eviction.Open {
			a.warnf("the router of %s is down or rejects the new secret: "+
				"that host may keep exchanging packets with %s; run `weft doctor` there", member, name)
		}
	}

	// Each response lists the recent joiners that are still members, so the last one is the most accurate.
	if len(evicted) > 0 && !a.asJSON {
		a.printRecentJoins(evicted[len(evicted)-1].Joined)
	}

	// A failed takeover is only a warning, because the eviction itself has succeeded.
	for i, takeover := range a.removePeers(ctx, ids, force) {
		evicted[i].IPs = takeover.IPs
		switch {
		case takeover.err != nil:
			a.warnf("%s keeps its addresses for now: %s", ids[i], api.Describe(takeover.err))
		case !a.asJSON:
			fmt.Fprintf(a.stdout, "%d IPs taken over from %s\n", takeover.IPs, ids[i])
		}
	}

	if a.asJSON && len(evicted) > 0 {
		errs = append(errs, a.printJSON(evicted))
	}
	return errors.Join(errs...)
}

// maxJoinsShown is how many recent joins are printed without --json.
const maxJoinsShown = 20

// printRecentJoins prints the members that joined recently.
func (a *app) printRecentJoins(joins []routerclient.Join) {
	if len(joins) == 0 {
		return
	}

	fmt.Fprintln(a.stdout, "These hosts joined in the last 30 days and remain members. "+
		"Evict any that you do not recognize:")
	for _, j := range joins[:min(len(joins), maxJoinsShown)] {
		when := "never seen here"
		if !j.At.IsZero() {
			when = j.At.Format(time.RFC3339)
		}
		fmt.Fprintf(a.stdout, "  %-20s  %s\n", when, nicknames.Label(j.Peer, j.Nickname))
	}
	if more := len(joins) - maxJoinsShown; more > 0 {
		fmt.Fprintf(a.stdout, "  and %d more: repeat the command with --json to list all\n", more)
	}
}

// undoEviction readmits the named hosts on this host. It continues after an error, and returns all errors.
func (a *app) undoEviction(ctx context.Context, names []string) error {
	var readmitted []evictedHost
	var errs []error
	for _, name := range names {
		eviction, err := a.client().UndoEviction(ctx, name)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		readmitted = append(readmitted, newEvictedHost(eviction))
		if !a.asJSON {
			fmt.Fprintf(a.stdout, "%s is a member again on this host\n", eviction.Peer)
		}
	}

	if a.asJSON && len(readmitted) > 0 {
		errs = append(errs, a.printJSON(readmitted))
	}
	return errors.Join(errs...)
}

// evictedHost is what --json prints: the router's response to an eviction, plus the number of addresses taken over.
type evictedHost struct {
	Peer     string   `json:"peer"`
	Nickname string   `json:"nickname,omitempty"`
	IPs      uint64   `json:"ips"`
	Away     []string `json:"away,omitempty"`
	Open     []string `json:"open,omitempty"`

	Joined []routerclient.Join `json:"joined,omitempty"`
}

func newEvictedHost(e routerclient.Eviction) evictedHost {
	return evictedHost{Peer: e.Peer, Nickname: e.Nickname, Away: e.Away, Open: e.Open, Joined: e.Joined}
}
