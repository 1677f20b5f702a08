package kube

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"weft/api"
	"weft/api/doctor"
	"weft/api/report"
	"weft/api/workload"
	"weft/internal/atomicfile"
	"weft/internal/wait"
	"weft/platform/kube/netpol"
)

// PolicySetting is the variable that enables and disables NetworkPolicy, with the values "enforce" and "off". If it
// is not set, only clusters that were installed with a release that has it enforce policies.
const PolicySetting = "WEFT_NETWORK_POLICY"

const (
	policiesPath = "/apis/networking.k8s.io/v1/networkpolicies"
	// policyResyncInterval is the longest time between compilations. It covers the changes that only the router knows
	// of.
	policyResyncInterval = 10 * time.Second
	// maxPause limits the pause after a compilation, in which the changes of a busy cluster accumulate.
	maxPause = 250 * time.Millisecond
)

// The states of an Enforcer. It is undecided until it knows whether the cluster enforces policies.
const (
	undecided = iota
	enforcing
	disabled
)

// Enforcer keeps the node's firewall in step with the cluster's network policies. It follows Pods, Namespaces and
// NetworkPolicies, compiles them to a file, and has the router apply that. The file stays as it is until all three
// have been read, so an outage of the API server changes nothing.
type Enforcer struct {
	opts       Options
	namespaces mirror[netpol.Namespace, *netpol.Namespace]
	pods       mirror[netpol.Pod, *netpol.Pod]
	policies   mirror[netpol.Policy, *netpol.Policy]
	state      atomic.Int32

	pending pendingChanges

	mu            sync.Mutex           // one update at a time; guards the fields below
	dependencies  *netpol.Dependencies // of the applied rules; nil unless the last update succeeded
	routerHasFile bool                 // the router has read the file since it last changed
}

// NewEnforcer returns an enforcer. One serves all launches of the router.
func NewEnforcer(o Options) *Enforcer {
	e := &Enforcer{opts: o}
	e.namespaces.get, e.namespaces.path = o.Get, "/api/v1/namespaces"
	e.pods.get, e.pods.path = o.Get, "/api/v1/pods"
	// Only pods are listed from the cache: the other lists are small, and Admit needs the latest policies.
	e.pods.listFromCache = true
	e.policies.get, e.policies.path = o.Get, policiesPath
	return e
}

func (e *Enforcer) policyPath() string { return filepath.Join(e.opts.RunDir, workload.PolicyFile) }

// Run enforces the cluster's policies until ctx is done or, if enforcement is disabled, removes their rules. Call it
// after [Agent.Prepare], which recognizes a new installation.
func (e *Enforcer) Run(ctx context.Context) {
	// Without an explicit setting, the decision needs the API server.
	enforce, err := e.decideEnforcement(ctx)
	retry := wait.Backoff{First: firstRetry, Max: maxJoinRetry}
	for err != nil {
		if retry.Sleep(ctx) != nil {
			return
		}
		enforce, err = e.decideEnforcement(ctx)
	}

	if enforce {
		e.state.Store(enforcing)
		e.watchAndEnforce(ctx)
		return
	}

	// Remove the rules of an earlier run. This fails until the router has started.
	e.state.Store(disabled)
	for e.installPolicy(ctx, nil) != nil {
		if wait.Sleep(ctx, time.Second) != nil {
			return
		}
	}

	// Enforcement is off only by default, so keep warning if the cluster has policies.
	for e.opts.Policy == "" {
		e.warnIgnored(ctx)
		if wait.Sleep(ctx, syncInterval) != nil {
			return
		}
	}
}

// decideEnforcement reports whether policies are to be enforced. Without an explicit setting, that depends on an
// annotation of the roster, which marks an installation that has enforced them from its start. It adds the annotation
// if it is due.
func (e *Enforcer) decideEnforcement(ctx context.Context) (bool, error) {
	if e.opts.Policy != "" {
		return e.opts.Policy == "enforce", nil
	}

	// The roster is read first, because a node marks a new installation before it registers.
	roster, err := e.opts.Cluster.Roster(ctx)
	if err != nil {
		return false, err
	}
	if err := e.opts.markIfNew(ctx, roster); err != nil {
		return false, err
	}

	enforce, err := e.opts.Cluster.EnforcesPolicy(ctx)
	if _, statErr := os.Stat(e.policyPath()); err == nil && !enforce && statErr == nil {
		// The policy file shows that this node has enforced policies, so the ConfigMap has lost its annotation by being
		// recreated.
		return true, e.opts.Cluster.SetEnforcesPolicy(ctx)
	}
	return enforce, err
}

// markIfNew marks a new installation as one that enforces policies, even if its nodes have the state of an earlier one,
// as after `kubeadm reset`. An empty roster alone does not prove that it is new: `kubectl replace` also empties the
// roster of a running cluster, whose pods may rely on policies being ignored.
func (o Options) markIfNew(ctx context.Context, roster Roster) error {
	if roster.hasMembers() {
		return nil
	}
	// If the file exists, this node enforces policies.
	if _, err := os.Stat(filepath.Join(o.RunDir, workload.PolicyFile)); err == nil {
		return o.Cluster.SetEnforcesPolicy(ctx)
	}

	// The cluster is new only if no pod has an address yet, apart from those on the host's network.
	pods, _, err := list[netpol.Pod](ctx, o.Get, "/api/v1/pods")
	// The manifest of 0.3.0 lacks this permission.
	if errors.Is(err, ErrForbidden) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, p := range pods {
		if p.Addr.IsValid() {
			return nil
		}
	}
	return o.Cluster.SetEnforcesPolicy(ctx)
}

// warnIgnored reports policies in a cluster that was upgraded from a release that ignored them.
func (e *Enforcer) warnIgnored(ctx context.Context) {
	// One policy is enough to warn. Without permission to list them, assume that there are some.
	firstPage, err := getPage[netpol.Policy](ctx, e.opts.Get, policiesPath, url.Values{"limit": {"1"}})
	problem := doctor.Result{
		Text: "the cluster's network policies are not enforced, because it was installed with a release of weft " +
			"that ignored them",
		Try: "review the policies, then run: " + setEnv(PolicySetting+"=enforce") +
			"; set it to off if another controller enforces them",
	}

	switch {
	case errors.Is(err, ErrForbidden):
		problem.Try = ErrForbidden.Error() + "; " + problem.Try
		e.opts.Reporter.setProblems(ctx, "PolicyNotEnforced", problem)
	case len(firstPage.Items) > 0:
		e.opts.Reporter.setProblems(ctx, "PolicyNotEnforced", problem)
	case err == nil:
		e.opts.Reporter.setProblems(ctx, "PolicyNotEnforced")
	}
}

// watchAndEnforce watches the cluster's namespaces, pods and policies until ctx is done. It compiles and applies the
// rules after each change that can affect them, and periodically.
func (e *Enforcer) watchAndEnforce(ctx context.Context) {
	var watchers sync.WaitGroup
	defer watchers.Wait()

	// Changes of pods are recorded in detail, because most affect no rule. Two nil pods stand for any other change.
	changed := make(chan struct{}, 1)
	recordChange := func(before, after *netpol.Pod) {
		e.pending.add(before, after)
		wait.Signal(changed)
	}
	watchers.Go(func() { e.namespaces.run(ctx, func(_, _ *netpol.Namespace) { recordChange(nil, nil) }) })
	watchers.Go(func() { e.pods.run(ctx, recordChange) })
	watchers.Go(func() { e.policies.run(ctx, func(_, _ *netpol.Policy) { recordChange(nil, nil) }) })
	e.opts.Log.Info("enforcing network policies")

	resync := time.NewTimer(time.Second)
	defer resync.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			if !e.drainChanges() {
				continue
			}
		case <-resync.C:
		}

		startedAt := time.Now()
		malformed, err := e.compileAndApply(ctx)
		pause := min(time.Since(startedAt), maxPause)

		resync.Reset(policyResyncInterval)
		// A router that is restarting is retried soon, and is no problem to report. Nor is a first list that is still
		// loading.
		if errors.Is(err, api.ErrNotRunning) || errors.Is(err, api.ErrHungUp) {
			resync.Reset(firstRetry)
		} else if !errors.Is(err, errLoading) {
			watchErr := cmp.Or(e.policies.lastFailure(), e.pods.lastFailure(), e.namespaces.lastFailure())
			e.reportProblems(ctx, malformed, cmp.Or(err, watchErr))
		}
		_ = wait.Sleep(ctx, pause) // lets changes accumulate; the select notices when ctx is done
	}
}

func (e *Enforcer) reportProblems(ctx context.Context, malformed []string, err error) {
	var problems []doctor.Result
	if err != nil {
		problems = append(problems, doctor.Result{
			Text: "changes to network policies are not applied, and the last rules stay in force: " + err.Error(),
			Try:  "resolve that cause; weft keeps retrying",
		})
	}
	for _, text := range malformed {
		problems = append(problems, doctor.Result{
			Text: "a part of a network policy allows nothing: " + text,
			Try:  "correct the policy",
		})
	}
	e.opts.Reporter.setProblems(ctx, "PolicyProblem", problems...)
}

// drainChanges discards the recorded changes, and reports whether any of them requires a new compilation.
func (e *Enforcer) drainChanges() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.pending.drainAndCheck(e.dependencies)
}

// compileAndApply compiles the mirrored objects to this node's rules, and has the router apply them. malformed
// describes the parts of policies that allow nothing because they are invalid.
func (e *Enforcer) compileAndApply(ctx context.Context) (malformed []string, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()

	// Until this call has succeeded, every change counts as relevant.
	e.dependencies = nil
	in := netpol.Input{Node: e.opts.Node}
	var errs [3]error
	in.Policies, errs[0] = e.policies.snapshot()
	in.Pods, errs[1] = e.pods.snapshot()
	in.Namespaces, errs[2] = e.namespaces.snapshot()
	if err := cmp.Or(errs[:]...); err != nil {
		return nil, err
	}

	// The addresses of local pods come from the router, because a pod's status has none until the pod has started.
	attached, err := e.opts.Router.Attachments(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the router's containers: %w", err)
	}
	in.Local = e.podAddrs(attached, in.Pods)

	compiled, malformed := netpol.Compile(in)
	if err := compiled.Validate(); err != nil {
		return malformed, err
	}
	content, err := json.Marshal(compiled)
	if err != nil {
		return malformed, err
	}

	err = e.installPolicy(ctx, content)
	if err == nil {
		e.dependencies = netpol.NewDependencies(in, compiled)
	}

	// With this status, the router reports rules that the kernel has refused. Record which local pods no policy
	// selects, so that Admit can still let those start.
	if answer, ok := errors.AsType[*api.Error](err); ok && answer.HTTPStatus == http.StatusServiceUnavailable {
		refused := refusedPolicy{err, map[string]bool{}}
		isolated := func(a netip.Addr) bool { return compiled.Pod(a).Ingress != "" || compiled.Pod(a).Egress != "" }
		for key, addrs := range in.Local {
			refused.unselected[key] = !slices.ContainsFunc(addrs, isolated)
		}
		return malformed, refused
	}
	return malformed, err
}

// podAddrs returns the addresses of this node's pods by key. It records each attachment's key in a file, because
// neither a router that has lost its state file nor the API server can identify a pod that was deleted by force.
func (e *Enforcer) podAddrs(attached []report.Attachment, pods []*netpol.Pod) map[string][]netip.Addr {
	// A file that is missing or corrupt identifies no pod.
	path := filepath.Join(e.opts.RunDir, workload.PodsFile)
	content, _ := os.ReadFile(path)
	var recorded map[string]string
	_ = json.Unmarshal(content, &recorded)

	addrs, keys := map[string][]netip.Addr{}, map[string]string{}
	for _, a := range attached {
		key := recorded[a.Container]
		if key == "" || a.Name != "" {
			key = podKey(a, pods, e.opts.Node)
		}
		if key == "" {
			continue
		}

		keys[a.Container] = key
		for _, p := range a.Addresses {
			addrs[key] = append(addrs[key], p.Addr())
		}
	}

	if !maps.Equal(keys, recorded) {
		content, _ = json.Marshal(keys) // strings always encode
		if err := atomicfile.Write(path, ".tmp", content); err != nil {
			e.opts.Log.Warn("cannot record the names of this node's pods", "err", err)
		}
	}
	return addrs
}

// podKey returns the key of the pod that an attachment belongs to, or "" if there is none.
func podKey(a report.Attachment, pods []*netpol.Pod, node string) string {
	if !strings.HasPrefix(a.Container, workload.CNI+":") {
		return ""
	}
	// The CNI plugin names a pod POD.NAMESPACE, and only POD can have dots.
	if dot := strings.LastIndexByte(a.Name, '.'); dot > 0 {
		return netpol.Meta{Namespace: a.Name[dot+1:], Name: a.Name[:dot]}.Key()
	}

	// A router that has lost its state file recovers the addresses of running pods, but not their names. Unless
	// its key was recorded, such a pod is found by its address.
	var newest *netpol.Pod
	for _, pod := range pods {
		isPodAddr := func(p netip.Prefix) bool { return p.Addr() == pod.Addr }
		matches := a.Name == "" && pod.Node == node && slices.ContainsFunc(a.Addresses, isPodAddr)
		// The status of an older pod may still have an address that was reused.
		if matches && (newest == nil || pod.NewerThan(newest)) {
			newest = pod
		}
	}
	if newest == nil {
		return ""
	}
	return newest.Key()
}

// installPolicy replaces the policy file atomically, or removes it if content is nil, and has the router read it.
func (e *Enforcer) installPolicy(ctx context.Context, content []byte) error {
	old, err := os.ReadFile(e.policyPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if !bytes.Equal(old, content) {
		e.routerHasFile = false
		if content == nil {
			err = os.Remove(e.policyPath())
		} else {
			err = atomicfile.Write(e.policyPath(), ".tmp", content)
		}
		if err != nil {
			return err
		}
	}

	// The flag stays unset after a failure, so the next call asks the router again even if the file is unchanged.
	if !e.routerHasFile {
		if err := e.opts.Router.LoadNetworkPolicy(ctx); err != nil {
			return fmt.Errorf("apply network policies: %w", err)
		}
		e.routerHasFile = true
	}
	return nil
}
