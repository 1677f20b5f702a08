package workload

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"

	"weft/api"
)

// ServiceQuery is the body of POST /service on [KubeSocket]: the destination of a connection that starts on this node.
type ServiceQuery struct {
	To       netip.AddrPort `json:"to"`
	Protocol string         `json:"protocol"` // "TCP", "UDP" or "SCTP"
	Local    bool           `json:"local"`    // the address is the node's own, so the port may be a NodePort
}

// Service is the Kubernetes Service to which kube-proxy translates a destination.
type Service struct {
	Name     string           `json:"name"`     // NAMESPACE/NAME; empty: there is none
	Backends []netip.AddrPort `json:"backends"` // its ready endpoints for that port, sorted
}

// FindService asks weft-kube for the Service behind a destination. A host without weft-kube has none.
func FindService(ctx context.Context, runDir string, q ServiceQuery) (s Service, err error) {
	socket := filepath.Join(runDir, KubeSocket)
	if _, err := os.Lstat(socket); errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err = api.NewClient(socket).Do(ctx, "POST", "/service", q, &s); errors.Is(err, api.ErrNotRunning) {
		err = errors.New("weft-kube is not running")
	}
	return s, err
}
