package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"weft/api/workload"
	"weft/internal/wait"
	"weft/platform/kube/netpol"
)

const (
	firstAdmitRetry = 50 * time.Millisecond
	// confirmTimeout is how long an admission waits for the API server, before it relies on the last known policies.
	confirmTimeout = 3 * time.Second
)

var errPoliciesBehind = errors.New("the latest policies of the pod's namespace have not arrived yet")

// Admit returns once the policies of a pod that the router has just attached are applied. The CNI plugin waits for
// that, so a pod is never open, and its first connection is already judged by its own policies.
func (e *Enforcer) Admit(ctx context.Context, pod workload.Pod) error {
	ctx, cancel := context.WithTimeout(ctx, workload.AdmitTimeout)
	defer cancel()

	retry := wait.Backoff{First: firstAdmitRetry, Max: time.Second}
	for e.state.Load() != disabled {
		// The pod may be so new that the watches have not delivered it or its policies, so retry until they have.
		err := e.checkMirrorsCurrent(ctx, pod)
		if err == nil {
			_, err = e.compileAndApply(ctx)
			// If the kernel has refused the rules, only the pods that they select must wait.
			if refused, ok := errors.AsType[refusedPolicy](err); ok && !refused.selectsPod(pod) {
				return nil
			}
			return err
		}

		if retry.Sleep(ctx) != nil {
			return err
		}
	}
	return nil
}

// refusedPolicy is the error of compileAndApply for rules that the router cannot apply. Pods that the rules do not
// select start anyway.
type refusedPolicy struct {
	error
	unselected map[string]bool // the keys of the attached pods that no policy selects
}

func (r refusedPolicy) Unwrap() error { return r.error }

func (r refusedPolicy) selectsPod(pod workload.Pod) bool {
	return !r.unselected[netpol.Meta{Namespace: pod.Namespace, Name: pod.Name}.Key()]
}

// checkMirrorsCurrent returns an error unless the mirrors, which are the local copies of the cluster's objects, have
// the pod and the current policies of its namespace.
func (e *Enforcer) checkMirrorsCurrent(ctx context.Context, pod workload.Pod) error {
	if e.state.Load() == undecided {
		return errors.New("the API server has not been reached since weft's pod started")
	}
	policies, err := e.policies.snapshot()
	if _, nsErr := e.namespaces.snapshot(); err != nil || nsErr != nil {
		return cmp.Or(err, nsErr)
	}

	key := netpol.Meta{Namespace: pod.Namespace, Name: pod.Name}.Key()
	// The UID tells the pod from an earlier one with the same name, but old runtimes do not pass it.
	mirrored := e.pods.lookup(key)
	listed := mirrored != nil && mirrored.Node == e.opts.Node && (pod.UID == "" || mirrored.UID == pod.UID)
	if !listed {
		return cmp.Or(e.pods.lastFailure(), fmt.Errorf("the API server does not list the pod %s on this node", key))
	}

	// The watch of policies may lag behind that of pods, and miss a policy that was created just before the pod. So
	// fetch the namespace's policies directly, for comparison.
	confirmCtx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	path := "/apis/networking.k8s.io/v1/namespaces/" + url.PathEscape(pod.Namespace) + "/networkpolicies"
	current, _, err := list[netpol.Policy](confirmCtx, e.opts.Get, path)
	// During an outage of the API server, the kubelet can still restart a known pod. The mirrored policies then apply.
	if err != nil && ctx.Err() == nil {
		return nil
	}

	// Both sides must have the same policies in the same versions. What remains in current is missing from the mirror.
	for _, policy := range policies {
		if policy.Namespace != pod.Namespace {
			continue
		}
		if c := current[policy.Key()]; c == nil || c.ResourceVersion != policy.ResourceVersion {
			return errPoliciesBehind
		}
		delete(current, policy.Key())
	}
	if len(current) > 0 {
		return errPoliciesBehind
	}
	return err
}
