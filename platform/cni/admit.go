package cni

import (
	"context"
	"errors"

	"github.com/containernetworking/cni/pkg/skel"

	"weft/api/workload"
)

// admitPod waits until the network policies of an attached pod are applied. If that fails, it detaches the pod.
func (c *config) admitPod(ctx context.Context, args *skel.CmdArgs) error {
	// The kubelet's runtime identifies the pod in CNI_ARGS.
	values, err := parseArgs(args.Args)
	if err != nil {
		return err
	}
	pod := workload.Pod{
		Namespace: values["K8S_POD_NAMESPACE"],
		Name:      values["K8S_POD_NAME"],
		UID:       values["K8S_POD_UID"],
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
