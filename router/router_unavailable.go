package router

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"weft/api"
	"weft/dns"
)

// A setting may name an address, port, socket or file that is unavailable. The start then fails, unless the setting is
// in Options.Tolerate.

func (o Options) tolerates(setting string) bool { return slices.Contains(o.Tolerate, setting) }

// Listen opens the listener that a setting asks for by calling open. If that fails and the setting is in
// Options.Tolerate, the router reports it, and the result's Accept retries.
func (r *Router) Listen(
	ctx context.Context,
	setting, address string,
	open func(context.Context) (net.Listener, error),
) (net.Listener, error) {
	return r.listeners.Listen(ctx, setting, address, open)
}

// dnsListenError returns the first failure to open a DNS listener in the error of a reconciliation, or nil.
func dnsListenError(err error) error {
	if e, ok := errors.AsType[*dns.ListenError](err); ok {
		return e
	}
	return nil
}

// checkDNSListen refuses a new --dns-listen-address that could not be bound. Otherwise every reconciliation retries.
func (r *Router) checkDNSListen() error {
	if len(r.opts.DNSListen) == 0 || r.opts.tolerates("dns-listen-address") {
		return nil
	}
	return r.launch.dnsErr
}

// dockerDialTimeout limits the check of --docker-api.
const dockerDialTimeout = 2 * time.Second

// checkDockerAPI dials --docker-api, unless that setting is tolerated. If nothing listens there, a router that resumes
// fails, so that a change to a wrong address is refused. Other launches only warn, because they may precede Docker's
// start.
func (r *Router) checkDockerAPI(ctx context.Context) error {
	if r.opts.DockerAPI == "" || r.opts.tolerates("docker-api") {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, dockerDialTimeout)
	defer cancel()
	conn, err := r.docker.Dial(ctx)
	if err == nil {
		return conn.Close()
	}

	// The launch's summary prints this as a warning.
	r.launch.dockerErr = fmt.Errorf("cannot reach Docker at --docker-api %s: %v", r.opts.DockerAPI, err)
	if !r.opts.Resume {
		return nil
	}
	return &api.Error{
		Err:        r.launch.dockerErr,
		HintText:   "start Docker first, or correct the address",
		HTTPStatus: http.StatusConflict,
	}
}
