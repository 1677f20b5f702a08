package cni

import (
	"context"
	"errors"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"

	"weft/api/workload"
)

// admitPod waits until the network policies of an attached pod are applied. If that fails, it detaches the pod.
func (c *config) admitPod(ctx context.Context, args *skel.CmdArgs) error {
	// The kubelet's runtime identifies the pod in CNI_ARGS, which has the form KEY=VALUE;KEY=VALUE.
	var pod workload.Pod
	fields := map[string]*string{
		"K8S_POD_NAMESPACE": &pod.Namespace,
		"K8S_POD_NAME":      &pod.Name,
		"K8S_POD_UID":       &pod.UID,
	}
	for pair := range strings.SplitSeq(args.Args, ";") {
		if key, value, _ := strings.Cut(pair, "="); fields[key] != nil {
			*fields[key] = value
		}
	}
	if pod.Namespace == "" || pod.Name == "" {
		// This is not a Kubernetes pod, so it has no policies.
		return nil
	}

	if err := workload.Admit(ctx, c.runDir(), pod); err != nil {
		return errors.Join(err, c.routerClient().Detach(ctx, workloadKey(args)))
	}
	return nil
}
