package routerclient

import (
	"context"
	"errors"
	"log/slog"
	"net/url"
	"time"

	"weft/api"
	"weft/api/workload"
	"weft/host"
	"weft/host/netns"
)

const (
	attachTimeout = 30 * time.Second // includes waiting for other hosts to grant addresses
	callTimeout   = 10 * time.Second
)

// Workloads makes the calls of the CNI and Podman plugins, each with a timeout. Errors that may go away by themselves
// have the status 503.
type Workloads struct{ api *api.Client }

// Workloads returns the calls of the plugins.
func (c Client) Workloads() Workloads { return Workloads(c) }

// LoadNetworkPolicy makes the router enforce the current content of [workload.PolicyFile].
func (c Client) LoadNetworkPolicy(ctx context.Context) error {
	return c.api.Do(ctx, "POST", "/network-policy", nil, nil)
}

// Attach creates the interface of a workload. It sets req.NSID.
func (c Workloads) Attach(ctx context.Context, key string, req workload.Request) (a workload.Attachment, err error) {
	if req.NSID, err = netns.ID(req.NetNS); err != nil || !netns.Is(req.NetNS) {
		return a, &api.Error{
			Msg:        req.NetNS + " is not a network namespace",
			Err:        err,
			HTTPStatus: workload.StatusNamespace,
		}
	}
	err = c.callWithTimeout(ctx, attachTimeout, "POST", workloadPath(key), req, &a)
	return a, err
}

// Check returns a workload's attachment, or an error if its interface differs from that.
func (c Workloads) Check(ctx context.Context, key, netNS string) (a workload.Attachment, err error) {
	id, err := netns.ID(netNS)
	if err != nil {
		return a, &api.Error{Err: err, HTTPStatus: workload.StatusNamespace}
	}
	err = c.callWithTimeout(ctx, callTimeout, "GET", workloadPath(key)+"?nsid="+url.QueryEscape(id), nil, &a)
	return a, err
}

// Detach removes the interface of a workload. It is idempotent, and needs neither the namespace nor a router.
func (c Workloads) Detach(ctx context.Context, key string) error {
	routerErr := c.callWithTimeout(ctx, callTimeout, "DELETE", workloadPath(key), nil, nil)
	if routerErr == nil {
		return nil
	}

	// The router is down or has failed, so delete the interface directly. The router releases the addresses when it
	// finds the interface gone.
	if err := host.New(slog.New(slog.DiscardHandler)).Detach(host.InterfaceConfig{Key: key}); err != nil {
		return errors.Join(routerErr, err)
	}
	return nil
}

// List returns the workloads of this host.
func (c Workloads) List(ctx context.Context) (l workload.List, err error) {
	err = c.callWithTimeout(ctx, callTimeout, "GET", "/workloads", nil, &l)
	return l, err
}

func workloadPath(key string) string { return "/workloads/" + url.PathEscape(key) }

// callWithTimeout sends a request, and turns the failures that a retry may cure into errors with the status 503.
func (c Workloads) callWithTimeout(ctx context.Context, timeout time.Duration, method, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := c.api.Do(ctx, method, path, in, out)

	switch {
	case err == nil:
		return nil
	case errors.Is(err, api.ErrNotRunning):
		return api.Unavailable("weft start; on a new host, use weft launch", "the weft router is not running")
	case errors.Is(err, api.ErrHungUp):
		return api.Unavailable("weft logs", "the weft router exited during the request")
	case errors.Is(err, context.DeadlineExceeded):
		return api.Unavailable("weft doctor",
			"the weft router did not respond within %v, or has no free address", timeout)
	case api.CodeOf(err) == api.CodeUnknownOperation:
		return api.Unavailable("restart the router", "the running weft router is older than this plugin")
	}
	return err
}
