package kube

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/api/routerclient"
)

// reclaimAfter is how long the router must have missed a former node. The voters refuse a removal until they have
// missed the node for addrspace.MinAbsence, and they can notice its failure some seconds after this router.
const reclaimAfter = time.Minute + 15*time.Second

// deferPerNode is how long an agent leaves the reclaiming to each node ahead of it, before it checks that they exist.
const deferPerNode = 2 * time.Minute

// formerNode is an identity of a node that has been deleted, or reinstalled under the same name.
type formerNode struct{ name, id string }

// formerNodes returns the roster's identities that are not running and that no Node will run again.
func formerNodes(roster Roster, nodes []Node, alive map[string]bool) []formerNode {
	var former []formerNode
	for _, name := range slices.Sorted(maps.Keys(roster)) {
		// A node runs one identity at a time. If one of its identities is alive, the others are from before a
		// reinstallation.
		replaced := slices.ContainsFunc(roster[name], func(id string) bool { return alive[id] })
		for _, id := range roster[name] {
			if !alive[id] && (replaced || !hasNode(nodes, name)) {
				former = append(former, formerNode{name, id})
			}
		}
	}

	// A renamed node has its identity under both names, and is not gone while a Node with the other name exists.
	return slices.DeleteFunc(former, func(f formerNode) bool {
		return slices.ContainsFunc(nodes, func(n Node) bool {
			return n.Name != f.name && slices.Contains(roster[n.Name], f.id)
		})
	})
}

// anyMissing reports whether the roster has an identity that is not running, and so may have addresses to reclaim.
func anyMissing(roster Roster, alive map[string]bool) bool {
	for _, ids := range roster {
		if slices.ContainsFunc(ids, func(id string) bool { return !alive[id] }) {
			return true
		}
	}
	return false
}

// nodesAhead returns the names in the roster that run with a lower peer ID than self.
func nodesAhead(self string, roster Roster, alive map[string]bool) (names []string) {
	for name, ids := range roster {
		if slices.ContainsFunc(ids, func(id string) bool { return alive[id] && id < self }) {
			names = append(names, name)
		}
	}
	return names
}

// reclaimFormerNodes frees the pod addresses of nodes that were deleted or reinstalled. The roster lists the peer IDs
// that each node has had: a reinstallation adds one. The addresses of a former ID are taken over once it has been
// unreachable for long enough. A later call, when it owns none, drops it from the roster.
//
// The agents of all nodes call this, but only the one with the lowest peer ID acts. If two believe that theirs is the
// lowest, the voters still decide on only one takeover.
func (a *Agent) reclaimFormerNodes(ctx context.Context, status report.Report, roster Roster) error {
	alive := alivePeers(status)
	if !anyMissing(roster, alive) {
		a.deferredAt = time.Now()
		return nil
	}

	// Leave the work to the nodes that are ahead: alive, and with a lower ID. But such a node runs no agent if it was
	// deleted from Kubernetes, so check that one of them still exists there.
	//
	// Listing the nodes is expensive. So first wait deferPerNode for each node ahead, counted from deferredAt, when
	// this agent last found that it need not act.
	ahead := nodesAhead(status.Router.ID, roster, alive)
	if time.Since(a.deferredAt) < time.Duration(len(ahead))*deferPerNode {
		return nil
	}
	nodes, err := a.opts.Cluster.Nodes(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(ahead, func(name string) bool { return hasNode(nodes, name) }) {
		a.deferredAt = time.Now()
		return nil
	}

	deadPeers, err := a.opts.Router.DeadPeers(ctx, reclaimAfter)
	if err != nil {
		return fmt.Errorf("list failed hosts: %w", err)
	}

	patch := Roster{}
	for _, node := range formerNodes(roster, nodes, alive) {
		switch {
		case slices.ContainsFunc(deadPeers, func(d routerclient.DeadPeer) bool { return d.Peer == node.id }):
			a.takeOver(ctx, status, node)
		case hasLeft(status, node.id):
			// A node may lose several identities in one round.
			ids, isPatched := patch[node.name]
			if !isPatched {
				ids = roster[node.name]
			}
			ids = without(ids, []string{node.id})
			if len(ids) == 0 {
				// A nil entry deletes the node from the roster. An empty one would stand for a new node that has yet to
				// join the mesh.
				ids = nil
			}
			patch[node.name] = ids
		}
	}

	if len(patch) == 0 {
		return nil
	}
	return a.opts.Cluster.PatchRoster(ctx, patch)
}

// hasLeft reports whether a host owns no addresses and needs no takeover.
func hasLeft(status report.Report, id string) bool {
	owns := slices.ContainsFunc(status.IPAM.Owners, func(o report.Owner) bool { return o.ID == id && o.IPs > 0 })
	return !owns && !slices.ContainsFunc(status.Router.Peers, func(p report.Peer) bool {
		return p.ID == id && p.TakenBy == "" && p.State != report.PeerLeft && p.State != report.PeerEvicted
	})
}

// takeOver has the voters remove a former node, or reports why they cannot. It never forces the removal: without a
// quorum, this node may be the one that is partitioned.
func (a *Agent) takeOver(ctx context.Context, status report.Report, node formerNode) {
	problem := fmt.Sprintf("node %s is gone, but its addresses cannot be reclaimed", node.name)
	if voters := len(status.IPAM.Electors); status.IPAM.ReachableElectors <= voters/2 {
		// Without a majority, only the operator can decide. Name the host as `weft rmpeer` accepts it.
		argument := node.id
		if i := slices.IndexFunc(status.Router.Peers, func(p report.Peer) bool { return p.ID == node.id }); i >= 0 {
			argument = status.Router.Peers[i].Argument()
		}
		a.warn(ctx, "ReclaimBlocked", fmt.Sprintf("%s: %d of %d voters are reachable, which is no quorum; "+
			"if the machine is off for good, run: weft rmpeer --force %s; "+
			"if it still runs, that can give its pods' addresses to other pods",
			problem, status.IPAM.ReachableElectors, voters, argument))
		return
	}

	removed, err := a.opts.Router.RemovePeer(ctx, node.id, false)
	// A refusal by the router becomes an Event. A failure to reach the router is only logged.
	if refusal, ok := errors.AsType[*api.Error](err); ok && !errors.Is(err, api.ErrNotRunning) {
		a.warn(ctx, "ReclaimBlocked", fmt.Sprintf("%s yet: %v; %s", problem, refusal, refusal.Hint()))
	} else if err != nil {
		a.logOnce(ctx, fmt.Errorf("remove node %s: %w", node.name, err))
	} else {
		a.opts.Log.Info("reclaimed the addresses of a former node",
			"node", node.name, "peer", node.id, "addresses", removed.IPs)
	}
}
