package kube

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"weft/api"
	"weft/api/doctor"
	"weft/api/report"
	"weft/api/routerclient"
	"weft/internal/wait"
	"weft/mesh/secret"
)

const (
	// syncInterval is the time between reconciliations, each of which reads the Secret and the roster.
	syncInterval = 30 * time.Second
	// firstRetry is the delay after a failure. It doubles up to syncInterval, or up to maxJoinRetry until the node
	// has joined.
	firstRetry   = 250 * time.Millisecond
	maxJoinRetry = 4 * time.Second
)

var (
	errNotJoined = errors.New("this node has not joined the mesh yet")
	errNewToken  = errors.New("the token in the Secret has changed: restarting to join with it")
)

// Router is the part of [routerclient.Client] through which this package calls the local router.
type Router interface {
	Report(ctx context.Context) (report.Report, error)
	Token(ctx context.Context) (routerclient.Token, error)
	Connect(ctx context.Context, targets []string) error
	Forget(ctx context.Context, targets []string) error
	DeadPeers(ctx context.Context, olderThan time.Duration) ([]routerclient.DeadPeer, error)
	RemovePeer(ctx context.Context, name string, force bool) (routerclient.RemovedPeer, error)
	Attachments(ctx context.Context) ([]report.Attachment, error)
	LoadNetworkPolicy(ctx context.Context) error
}

// Options configures an [Agent] and an [Enforcer]. All fields are required.
type Options struct {
	Node      string       // this node's name
	Port      uint16       // the routers' port
	Range     netip.Prefix // the address range of a mesh that this node creates
	APIServer netip.Addr   // the API server's ClusterIP, which no range may contain; zero if unknown
	Policy    string       // the value of [PolicySetting], which may be empty
	RunDir    string       // of the router
	Cluster   Cluster
	Get       Getter
	Reporter  *Reporter
	Router    Router
	// InstallCNI installs the CNI plugin, after which the kubelet starts pods. It returns a warning if it has
	// dropped the pods' subnet from the configuration, which ExamineCNI cannot see afterwards.
	InstallCNI func(ctx context.Context) (subnetWarning string, err error)
	// ExamineCNI checks that installation against the container runtime.
	ExamineCNI func(ctx context.Context, meshRange netip.Prefix) []doctor.Result
	// ProxyConfig returns the response of the local kube-proxy's /configz.
	ProxyConfig func(ctx context.Context) ([]byte, error)
	Log         *slog.Logger
}

// Agent manages one launch of a node's router: call Prepare, launch the router, then call Run.
type Agent struct {
	opts  Options
	ready atomic.Bool

	launchToken     string   // the Secret's token at launch
	targets         []string // the addresses of other nodes that the router was given
	targetsRoster   Roster   // as of the last change of targets
	cniInstalled    bool
	markedEnforcing bool // SetEnforcesPolicy has succeeded
	lastError       string

	deferredAt time.Time // when there was last nothing to reclaim, or another Node to do it

	cniProblems         []doctor.Result // as of the last installation
	subnetWarning       string          // from InstallCNI, until it is recorded as an Event
	cachedServiceRanges []netip.Prefix  // the Service ranges; nil until they have been read
}

// New returns an agent.
func New(o Options) *Agent { return &Agent{opts: o} }

// Ready reports whether the router is in the cluster's mesh and the CNI plugin is installed. It does not depend on
// the API server.
func (a *Agent) Ready() bool { return a.ready.Load() }

// Run reconciles until ctx is done. It returns an error only if the router must be launched again.
func (a *Agent) Run(ctx context.Context) error {
	retry := wait.Backoff{First: firstRetry, Max: syncInterval}
	wasReady := false
	for {
		err := a.reconcile(ctx)
		if errors.Is(err, errNewToken) {
			return err
		}

		if a.Ready() && !wasReady {
			a.opts.Log.Info("the node is ready for pods")
		}
		wasReady = a.Ready()

		// After a failure, retry sooner. The delay stays short while the node cannot run pods yet.
		delay := syncInterval
		a.logOnce(ctx, err)
		if err != nil {
			delay = retry.Next()
			if !a.cniInstalled {
				delay = min(delay, maxJoinRetry)
			}
		} else {
			retry.Reset()
		}
		if wait.Sleep(ctx, delay) != nil {
			return nil
		}
	}
}

// reconcile does one round of the agent's work. Until the router is in a mesh, it only helps it to join. After that, it
// keeps the Secret's token, the CNI plugin, the roster and the router's targets up to date, and reclaims the addresses
// of former nodes.
func (a *Agent) reconcile(ctx context.Context) error {
	status, err := a.opts.Router.Report(ctx)
	if err != nil {
		a.ready.Store(false)
		return fmt.Errorf("get the router's report: %w", err)
	}
	if status.Router.Founded == "" || status.IPAM == nil {
		a.ready.Store(false)
		return errors.Join(errNotJoined, a.helpJoin(ctx, status))
	}

	// An invalid range overlaps nothing.
	meshRange, _ := netip.ParsePrefix(status.IPAM.Range)
	// If the mesh's range contains the API server's address, stop before the node accepts pods. Any other overlap with
	// the Service range is only reported below, because a cluster may have worked with it.
	if meshRange.Contains(a.opts.APIServer) {
		// checkRange reports the problem itself.
		_ = a.checkRange(ctx, meshRange, replaceMeshHint)
		return nil
	}

	// Keep the Secret's token current. If the Secret is for another mesh, this node must not be ready.
	publishErr := a.publishToken(ctx)
	if other, ok := errors.AsType[*otherMeshError](publishErr); ok {
		a.ready.Store(false)
		a.warn(ctx, "OtherMesh", other.Error())
		return nil
	}

	// Any other failure to publish is returned only after this step, so that readiness does not depend on the API
	// server.
	if err := a.checkCNI(ctx, meshRange); err != nil {
		return err
	}
	if publishErr != nil {
		return publishErr
	}

	roster, err := a.registerInRoster(ctx, status.Router.ID)
	if err != nil {
		return err
	}

	// checkRange reports any problem itself.
	_ = a.checkRange(ctx, meshRange, replaceMeshHint)
	a.checkProxy(ctx, meshRange)
	return errors.Join(a.updateTargets(ctx, status, roster), a.reclaimFormerNodes(ctx, status, roster))
}

// helpJoin runs while the router has not reached its mesh. It asks for a new launch if the Secret's token has changed,
// and otherwise updates the router's targets.
func (a *Agent) helpJoin(ctx context.Context, status report.Report) error {
	clusterSecret, err := a.opts.Cluster.Secret(ctx)
	if err != nil {
		return err
	}
	if _, err := secret.ParseToken(clusterSecret.Token); err == nil && clusterSecret.Token != a.launchToken {
		return errNewToken
	}

	roster, err := a.opts.Cluster.Roster(ctx)
	if err != nil {
		return err
	}
	return a.updateTargets(ctx, status, roster)
}

// registerInRoster adds this node's peer ID to the roster, and returns the roster.
func (a *Agent) registerInRoster(ctx context.Context, id string) (Roster, error) {
	roster, err := a.opts.Cluster.Roster(ctx)
	if err != nil || slices.Contains(roster[a.opts.Node], id) {
		return roster, err
	}

	// This must come first, because a roster with a member no longer looks like a new installation.
	if err := a.opts.markIfNew(ctx, roster); err != nil {
		return roster, err
	}
	roster[a.opts.Node] = append(roster[a.opts.Node], id)
	return roster, a.opts.Cluster.PatchRoster(ctx, Roster{a.opts.Node: roster[a.opts.Node]})
}

// logOnce logs an error unless it is the same as the previous one.
func (a *Agent) logOnce(ctx context.Context, err error) {
	switch {
	case err == nil:
		a.lastError = ""
	case errors.Is(err, api.ErrNotRunning): // it is starting, or has logged why not
	case ctx.Err() == nil && err.Error() != a.lastError:
		a.lastError = err.Error()
		a.opts.Log.Warn("retrying", "err", err)
	}
}

func (a *Agent) warn(ctx context.Context, reason, message string) {
	a.opts.Reporter.warn(ctx, reason, message)
}
