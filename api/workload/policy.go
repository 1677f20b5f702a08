package workload

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"weft/api"
)

// The files in the run directory through which weft-kube enforces Kubernetes NetworkPolicy. Like the firewall, they
// outlive weft's pod but not a reboot.
const (
	// PolicyFile holds a host.Policy as JSON. The router reads it when it starts, and at POST /network-policy.
	PolicyFile = "network-policy.json"
	// PodsFile maps the keys of attachments to those of their pods, NAMESPACE/POD, as JSON. Only weft-kube uses it.
	PodsFile = "pods.json"
	// KubeSocket serves POST /admit, whose body is a [Pod], and GET /doctor. weft-kube creates it before it launches
	// the router.
	KubeSocket = "kube.sock"
)

// AdmitTimeout is how long weft-kube may take to apply the policies of a new pod.
const AdmitTimeout = 20 * time.Second

// Pod identifies a Kubernetes pod.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid,omitempty"` // old runtimes do not pass it
}

// Admit waits until the policies of an attached pod are applied. The runtime starts none of the pod's containers
// before that. It returns immediately on a host without weft-kube.
func Admit(ctx context.Context, runDir string, pod Pod) error {
	socket := filepath.Join(runDir, KubeSocket)
	// weft-kube leaves its socket behind when it exits, so pods do not skip this wait while it is down.
	if _, err := os.Lstat(socket); errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	// Wait longer than weft-kube does, so that its own explanation arrives instead of a timeout.
	ctx, cancel := context.WithTimeout(ctx, AdmitTimeout+10*time.Second)
	defer cancel()
	err := api.NewClient(socket).Do(ctx, "POST", "/admit", pod, nil)

	const problem = "cannot apply the pod's network policies"
	switch {
	case err == nil:
		return nil
	case errors.Is(err, api.ErrNotRunning), errors.Is(err, api.ErrHungUp):
		tip := "wait for weft's pod to start; if you have removed the DaemonSet, delete " + socket
		return api.Unavailable(tip, problem+": weft-kube is not running")
	}
	return &api.Error{
		Msg:        problem,
		Err:        err,
		HintText:   "kubectl -n weft-system get events",
		HTTPStatus: http.StatusServiceUnavailable,
	}
}
