package workload

import (
	"context"
	"errors"
	"log/slog"
	"net/url"
	"path/filepath"
	"time"

	"weft/api"
	"weft/host"
)

// DefaultRunDir is the default directory of the router's API socket.
const DefaultRunDir = "/run/weft"

// StatusNamespace is the status of an error that means that the network namespace is unusable.
const StatusNamespace = 422

const (
	attachTimeout = 30 * time.Second // includes waiting for other hosts to grant addresses
	callTimeout   = 10 * time.Second
)

// Client calls the workload API. Errors that may go away by themselves have the status 503.
type Client struct{ api *api.Client }

// NewClient returns a client for the router whose socket is in runDir.
func NewClient(runDir string) Client {
	return Client{api.NewClient(filepath.Join(runDir, "weft.sock"))}
}

// Attach creates the interface of a workload. It sets req.NSID.
func (c Client) Attach(ctx context.Context, key string, req Request) (a Attachment, err error) {
	if req.NSID, err = host.NetNSID(req.NetNS); err != nil || !host.IsNetNS(req.NetNS) {
		return a, &api.Error{Msg: req.NetNS + " is not a network namespace", Err: err, Code: StatusNamespace}
	}
	err = c.call(ctx, attachTimeout, "POST", pathOf(key), req, &a)
	return a, err
}

// Check returns a workload's attachment, or an error if its interface differs from that.
func (c Client) Check(ctx context.Context, key, netNS string) (a Attachment, err error) {
	id, err := host.NetNSID(netNS)
	if err != nil {
		return a, &api.Error{Err: err, Code: StatusNamespace}
	}
	err = c.call(ctx, callTimeout, "GET", pathOf(key)+"?nsid="+url.QueryEscape(id), nil, &a)
	return a, err
}

// Detach removes the interface of a workload. It is idempotent, and needs neither the namespace nor a router.
func (c Client) Detach(ctx context.Context, key string) error {
	refused := c.call(ctx, callTimeout, "DELETE", pathOf(key), nil, nil)
	if refused == nil {
		return nil
	}
	// The router releases the addresses when it finds the interface gone.
	if err := host.New(slog.New(slog.DiscardHandler)).Detach(host.Port{Key: key}); err != nil {
		return errors.Join(refused, err)
	}
	return nil
}

// List returns the workloads of this host.
func (c Client) List(ctx context.Context) (l List, err error) {
	err = c.call(ctx, callTimeout, "GET", "/workloads", nil, &l)
	return l, err
}

func pathOf(key string) string { return "/workloads/" + url.PathEscape(key) }

func (c Client) call(ctx context.Context, limit time.Duration, method, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := c.api.Do(ctx, method, path, in, out)
	later := func(msg, tip string) error {
		return &api.Error{Msg: msg, Tip: tip, Code: 503}
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, api.ErrNotRunning):
		return later("the weft router is not running", "weft launch --resume; on a new host, omit --resume")
	case errors.Is(err, api.ErrHungUp):
		return later("the weft router exited during the request", "weft logs")
	case errors.Is(err, context.DeadlineExceeded):
		return later("the weft router did not respond within "+limit.String()+", or has no free address", "weft doctor")
	case api.CodeOf(err) == api.CodeUnknownOperation:
		return later("the running weft router is older than this plugin", "restart the router")
	}
	return err
}
