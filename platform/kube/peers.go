package kube

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"weft/api/report"
	"weft/internal/bools"
)

// maxTargetNodes is how many nodes a router is pointed at. It learns of the others through the mesh.
const maxTargetNodes = 4

// chooseTargets returns the addresses of a few other nodes that are in the mesh. Active nodes come first, and among
// them the oldest, so that all nodes choose the same ones.
func chooseTargets(self string, port uint16, roster Roster, nodes []Node) []string {
	members := slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool {
		return n.Name == self || len(roster[n.Name]) == 0 || len(n.Addrs) == 0
	})
	slices.SortFunc(members, func(x, y Node) int {
		activeFirst := cmp.Compare(bools.Int(y.Active), bools.Int(x.Active))
		return cmp.Or(activeFirst, x.Created.Compare(y.Created), cmp.Compare(x.Name, y.Name))
	})

	// Each chosen node contributes its internal and its external address.
	var targets []string
	for _, n := range members[:min(len(members), maxTargetNodes)] {
		for _, addr := range n.Addrs {
			targets = append(targets, netip.AddrPortFrom(addr, port).String())
		}
	}
	return targets
}

// updateTargets updates the router's targets from the Node list, and leaves alone those that an operator added. Listing
// Nodes is expensive, so it does that only if the router reaches no other node, or a target may be outdated.
func (a *Agent) updateTargets(ctx context.Context, status report.Report, roster Roster) error {
	alive := alivePeers(status)
	// Find out whether the roster has other members, and whether the router of any of them is alive.
	hasOthers, reachesOther := false, false
	for node, ids := range roster {
		if node != a.opts.Node && len(ids) > 0 {
			hasOthers = true
			reachesOther = reachesOther || slices.ContainsFunc(ids, func(id string) bool { return alive[id] })
		}
	}

	// A target that fails after the roster has changed may be a node that was deleted or replaced.
	failing := slices.ContainsFunc(status.Router.Targets, func(t report.Target) bool {
		return t.State != report.StateEstablished
	})
	outdated := failing && !maps.EqualFunc(roster, a.targetsRoster, slices.Equal)
	isolated := hasOthers && !reachesOther
	if !isolated && !outdated {
		return nil
	}

	nodes, err := a.opts.Cluster.Nodes(ctx)
	if err != nil {
		return err
	}

	// Add the new targets before forgetting the old ones.
	targets := chooseTargets(a.opts.Node, a.opts.Port, roster, nodes)
	if err := changeTargets(ctx, a.opts.Router.Connect, without(targets, a.targets)); err != nil {
		return err
	}

	obsolete := without(a.targets, targets)
	a.targets, a.targetsRoster = targets, roster
	return changeTargets(ctx, a.opts.Router.Forget, obsolete)
}

func changeTargets(ctx context.Context, change func(context.Context, []string) error, targets []string) error {
	if len(targets) == 0 {
		return nil
	}
	if err := change(ctx, targets); err != nil {
		return fmt.Errorf("update the router's targets: %w", err)
	}
	return nil
}

// alivePeers returns the IDs of the hosts whose routers are running, including this one.
func alivePeers(status report.Report) map[string]bool {
	alive := map[string]bool{status.Router.ID: true}
	for _, p := range status.Router.Peers {
		if p.State == report.PeerAlive && !p.RouterDown {
			alive[p.ID] = true
		}
	}
	return alive
}

// without returns the elements of s that are not in remove.
func without(s, remove []string) []string {
	return slices.DeleteFunc(slices.Clone(s), func(e string) bool { return slices.Contains(remove, e) })
}
