package router

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"weft/api"
	"weft/host"
	"weft/internal/workload"
	"weft/mesh"
)

// maxPolicyFile is the size of the largest valid policy, in bytes, with room to spare.
const maxPolicyFile = 64 << 20

// networkPolicy is the Kubernetes NetworkPolicy that weft-kube has compiled for this node.
type networkPolicy struct {
	reloading sync.Mutex
	current   atomic.Pointer[host.Policy] // nil: none is enforced
}

// policyFeature tells doctor on other hosts whether it has to ask this one about outgoing connections.
func (r *Router) policyFeature() mesh.Features {
	if !r.o.Node {
		return 0
	}
	return mesh.FeaturePolicy
}

// loadPolicy reads the compiled policy. A new router does so before it touches the firewall, so the rules stay in
// force even if weft-kube cannot reach the API server.
func (r *Router) loadPolicy() error {
	if !r.o.Node {
		return nil
	}
	path := filepath.Join(r.o.RunDir, workload.PolicyFile)
	p, err := readPolicy(path)
	if err != nil {
		return &api.Error{
			Err: fmt.Errorf("read the network policies in %s: %w", path, err),
			Tip: "delete the file, and weft-kube compiles them again; pods are unprotected until it has",
		}
	}
	r.policy.current.Store(p)
	return nil
}

func readPolicy(path string) (*host.Policy, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	p := new(host.Policy)
	if err := json.NewDecoder(io.LimitReader(f, maxPolicyFile)).Decode(p); err != nil {
		return nil, err
	}
	return p, p.Validate()
}

// postPolicy handles POST /network-policy. It succeeds if the firewall enforces the file, whatever else has failed.
func (r *Router) postPolicy(ctx context.Context, _ *api.Request) (any, error) {
	r.policy.reloading.Lock()
	defer r.policy.reloading.Unlock()
	if !r.o.Node {
		return nil, api.BadRequest("launch the router with --node", "network policies require node mode")
	}
	if err := r.loadPolicy(); err != nil {
		return nil, err
	}
	if err := r.pass(ctx); !r.host.Enforces(r.policy.current.Load()) {
		return nil, &api.Error{Msg: "the firewall was not updated", Err: err, Tip: "weft doctor", Code: 503}
	}
	return nil, nil
}

// planPolicy adds a policy, which may be nil, to the host's configuration.
func planPolicy(c *host.Config, p *host.Policy) {
	c.Policy = p
	for i, l := range c.Local {
		if slices.ContainsFunc(l.Addrs, func(a netip.Prefix) bool { return p.Pod(a.Addr()).Ingress != "" }) {
			c.Local[i].UnicastOnly = true
		}
	}
}

// plannedHost returns the host's configuration as of the last pass.
func (r *Router) plannedHost() (c host.Config) {
	if v := r.view.Load(); v != nil {
		c = v.Plan.Host
	}
	return c
}
