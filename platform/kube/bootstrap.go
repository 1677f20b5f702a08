package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"weft/internal/wait"
	"weft/mesh/secret"
)

const (
	// memberTimeout is how long the API server may delay the launch of a node that has mesh state.
	memberTimeout = 2 * time.Second
	// reportTimeout is how long the creation of a mesh waits for active nodes that have not reported. They may be
	// members of a mesh from an earlier installation, and would restore its token.
	reportTimeout = time.Minute
)

// startOverHint is the advice for a cluster whose mesh may be gone.
const startOverHint = "if no member is left, delete the manifest and apply it again, with your image and variables; " +
	"that deletes the Secret and creates a new mesh"

// Prepare returns the token with which to launch the router, and waits until there is one. The token is empty if
// the router is to resume from its state, or to create the mesh. hasState tells whether an earlier launch has
// stored a mesh secret on this node; such a node does not wait for the API server.
//
// The router must not be given peers as arguments: hosts that list each other create a mesh if they reach none.
func (a *Agent) Prepare(ctx context.Context, hasState bool) (string, error) {
	if hasState {
		// After an error, the token is empty, so the router resumes without it.
		ctx, cancel := context.WithTimeout(ctx, memberTimeout)
		defer cancel()
		token, err := a.memberToken(ctx)
		if err != nil {
			a.opts.Log.Warn("starting from the saved state alone", "err", err)
		}
		return token, nil
	}

	// A node without state must wait until it has a token, or has been elected to create the mesh.
	startedAt := time.Now()
	retry := wait.Backoff{First: firstRetry, Max: maxJoinRetry}
	for {
		token, err := a.firstToken(ctx, time.Since(startedAt))
		if err == nil {
			return token, nil
		}
		a.logOnce(ctx, err)
		if err := retry.Sleep(ctx); err != nil {
			return "", err
		}
	}
}

// memberToken returns the cluster's token, with which the router refuses to start if its state is of another mesh.
func (a *Agent) memberToken(ctx context.Context) (string, error) {
	clusterSecret, roster, nodes, err := a.readCluster(ctx)
	if err != nil || clusterSecret.Token == "" {
		return "", err
	}
	return a.joinToken(clusterSecret, roster, nodes)
}

// firstToken is one attempt of Prepare on a node without state. It returns the cluster's token, or "" if this node has
// been elected to create the mesh. An error means that the node must wait and try again. waited is the time since the
// first attempt, which limits the wait for nodes that do not report.
func (a *Agent) firstToken(ctx context.Context, waited time.Duration) (string, error) {
	// The Secret holds the join token. The roster lists the peer IDs of each node that has joined the mesh.
	clusterSecret, roster, nodes, err := a.readCluster(ctx)
	if err != nil {
		return "", err
	}

	// Early releases ignored network policies, and the pods of an upgraded cluster may rely on that. A cluster without
	// members is a new installation, so mark it as one that enforces them.
	if !roster.hasMembers() && !a.markedEnforcing {
		if err := a.opts.Cluster.SetEnforcesPolicy(ctx); err != nil {
			return "", err
		}
		a.markedEnforcing = true
	}

	// The mesh exists, so join it.
	if clusterSecret.Token != "" {
		return a.joinToken(clusterSecret, roster, nodes)
	}

	// An empty entry in the roster tells the other nodes that this one has no mesh, so that they need not wait for it.
	if _, reported := roster[a.opts.Node]; !reported {
		if err := a.opts.Cluster.PatchRoster(ctx, Roster{a.opts.Node: {}}); err != nil {
			return "", err
		}
	}

	overlap := a.checkRange(ctx, a.opts.Range, "create the mesh with another range: "+setEnv("WEFT_IPALLOC_RANGE=CIDR"))
	if err := errors.Join(overlap, checkMayCreate(a.opts.Node, clusterSecret, roster, nodes, waited)); err != nil {
		return "", err
	}

	// SetSecret is a compare-and-swap, so only one of several candidates becomes the creator.
	clusterSecret.Creator = a.opts.Node
	if err := a.opts.Cluster.SetSecret(ctx, clusterSecret); err != nil {
		return "", err
	}
	a.opts.Log.Info("this node creates the mesh")
	return "", nil
}

func (a *Agent) readCluster(ctx context.Context) (clusterSecret Secret, roster Roster, nodes []Node, err error) {
	if clusterSecret, err = a.opts.Cluster.Secret(ctx); err != nil {
		return clusterSecret, nil, nil, err
	}
	if roster, err = a.opts.Cluster.Roster(ctx); err != nil {
		return clusterSecret, nil, nil, err
	}
	nodes, err = a.opts.Cluster.Nodes(ctx)
	return clusterSecret, roster, nodes, err
}

// checkMayCreate returns the reason why a node must not try to create the mesh, given that the Secret has no token.
func checkMayCreate(self string, clusterSecret Secret, roster Roster, nodes []Node, waited time.Duration) error {
	if roster.hasMembers() {
		return errors.New("the cluster has a mesh, but the Secret has no token: waiting for a member to restore it; " +
			startOverHint)
	}
	if clusterSecret.Creator != "" && clusterSecret.Creator != self && hasNode(nodes, clusterSecret.Creator) {
		return fmt.Errorf("waiting for node %s to create the mesh; if it never will, delete that Node",
			clusterSecret.Creator)
	}
	for _, n := range nodes {
		if _, reported := roster[n.Name]; n.Active && !reported && n.Name != self && waited < reportTimeout {
			return fmt.Errorf("waiting up to %v for node %s to report whether it is in a mesh", reportTimeout, n.Name)
		}
	}
	return nil
}

// joinToken returns the Secret's token, with the addresses of other nodes before its own endpoints.
func (a *Agent) joinToken(clusterSecret Secret, roster Roster, nodes []Node) (string, error) {
	token, err := secret.ParseToken(clusterSecret.Token)
	if err != nil {
		return "", fmt.Errorf("the Secret's key token must hold the output of `weft token`: %w", err)
	}
	a.launchToken = clusterSecret.Token
	// Only its issuer accepts an invitation, so other nodes' addresses would not help.
	if !token.Invitation.IsZero() {
		return clusterSecret.Token, nil
	}

	a.targets, a.targetsRoster = chooseTargets(a.opts.Node, a.opts.Port, roster, nodes), roster
	token.Endpoints = slices.Concat(a.targets, token.Endpoints)
	if len(token.Endpoints) == 0 {
		return "", errors.New("waiting for another node to be in the mesh, because the token names no host; " +
			startOverHint)
	}
	return token.Encode(), nil
}

// otherMeshError means that the router is not in the mesh of the Secret.
type otherMeshError struct{ here, cluster secret.MeshID }

func (e *otherMeshError) Error() string {
	return fmt.Sprintf("this node is in mesh %v, but the Secret is for mesh %v: "+
		"restore the Secret, or run `weft reset --force` on this node and delete its pods, which lose their "+
		"emptyDir volumes; a reset disconnects those pods, and discards the node's addresses and stored settings",
		e.here, e.cluster)
}

// publishToken stores the router's token in the Secret, unless the one there is as good for new nodes.
func (a *Agent) publishToken(ctx context.Context) error {
	clusterSecret, err := a.opts.Cluster.Secret(ctx)
	if err != nil {
		return err
	}
	response, err := a.opts.Router.Token(ctx)
	if err != nil {
		return fmt.Errorf("get the router's token: %w", err)
	}
	current, err := secret.ParseToken(response.Token)
	if err != nil {
		return fmt.Errorf("get the router's token: %w", err)
	}

	// An empty case replaces the stored token. Number counts the rotations of the mesh secret, so a stored token with a
	// higher one is newer than this router's, and stays.
	stored, err := secret.ParseToken(clusterSecret.Token)
	switch {
	case err != nil: // empty or corrupt
	case stored.Mesh != current.Mesh:
		return &otherMeshError{current.Mesh, stored.Mesh}
	case !stored.Invitation.IsZero(): // it expires
	case stored.Number > current.Number, stored.Number == current.Number && stored.Current.Equal(current.Current):
		return nil
	}

	// Nodes come and go, so the token does not name them. It keeps only the hosts that an operator's token named.
	current.Endpoints = stored.Endpoints
	clusterSecret.Token, clusterSecret.Creator = current.Encode(), ""
	if err := a.opts.Cluster.SetSecret(ctx, clusterSecret); err != nil {
		return err
	}
	a.opts.Log.Info("stored the mesh's token in the Secret")
	return nil
}
