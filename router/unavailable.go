package router

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"weft/api"
	"weft/dns"
	"weft/host"
	"weft/internal/relisten"
	"weft/router/report"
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

func (w *wiring) listenOnHost(ctx context.Context, open relisten.Open) (net.Listener, error) {
	return w.listeners.Listen(ctx, "host", net.JoinHostPort(w.o.Host, strconv.Itoa(w.o.Port)), open)
}

// dnsListenError returns the first failure to open a DNS listener in the error of a pass, or nil.
func dnsListenError(passErr error) error {
	if e, ok := errors.AsType[*dns.ListenError](passErr); ok {
		return e
	}
	return nil
}

// checkDNSListen refuses a new --dns-listen-address that could not be bound. Otherwise every pass retries.
func (r *Router) checkDNSListen() error {
	if len(r.o.DNSListen) == 0 || r.o.tolerates("dns-listen-address") {
		return nil
	}
	return r.launch.dnsErr
}

// dockerDialTimeout limits the check of --docker-api.
const dockerDialTimeout = 2 * time.Second

// checkDockerAPI refuses a change to a --docker-api at which nothing listens. A launch only warns, because it may
// precede Docker's start.
func (r *Router) checkDockerAPI(ctx context.Context) error {
	if r.o.DockerAPI == "" || r.o.tolerates("docker-api") {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, dockerDialTimeout)
	defer cancel()
	conn, err := r.docker.Dial(ctx)
	if err == nil {
		return conn.Close()
	}
	r.launch.dockerErr = fmt.Errorf("cannot reach Docker at --docker-api %s: %v", r.o.DockerAPI, err)
	if !r.o.Resume {
		return nil
	}
	return &api.Error{Err: r.launch.dockerErr, Tip: "start Docker first, or correct the address", Code: 409}
}

// unavailableNotices lists what the settings ask for and the router is running without.
func (r *reporter) unavailableNotices() (notices []report.Notice) {
	add := func(message, hint string) {
		notices = append(notices, report.Notice{Code: report.NoticeSettingUnavailable, Message: message, Hint: hint})
	}
	for _, m := range r.listeners.Missing() {
		add(fmt.Sprintf("running without --%s, and retrying: %v", m.Setting, m.Err),
			"remove the cause, or change the setting: weft set --"+m.Setting+"=VALUE")
	}
	if r.o.SecretProblem != "" {
		add("running with the stored secret: "+r.o.SecretProblem,
			"restore the file or remove its setting, then restart the router")
	}
	if r.o.IPv6 {
		if err := host.CheckIPv6(0); err != nil {
			add("running without --ipv6: "+err.Error(), strings.Join(api.Hints(err), "; "))
		}
	}
	if r.o.DockerAPI != "" && !r.containers.Networks().EngineAnswers() {
		notices = append(notices, report.Notice{
			Code:    report.NoticeDockerUnreachable,
			Message: "Docker does not respond at --docker-api " + r.o.DockerAPI + "; retrying",
			Hint:    "start Docker, or correct the address",
		})
	}
	return notices
}

// startWarnings returns what the launch should print about unavailable settings.
func (r *reporter) startWarnings() (lines []string) {
	for _, m := range r.listeners.Missing() {
		lines = append(lines, fmt.Sprintf("warning: running without --%s, and retrying: %v", m.Setting, m.Err))
	}
	if r.launch.kernelErr != nil {
		lines = append(lines, "warning: "+api.Describe(r.launch.kernelErr))
	}
	if r.host.Refusal().Cause != nil {
		lines = append(lines, "warning: "+api.Describe(r.reconciler.lastPassError()))
	}
	if r.launch.dockerErr != nil {
		lines = append(lines, fmt.Sprintf("warning: %v; retrying", r.launch.dockerErr))
	}
	return lines
}

// isMissing reports whether a setting's listener is not open.
func (r *reporter) isMissing(setting string) bool {
	return slices.ContainsFunc(r.listeners.Missing(), func(m relisten.Missing) bool { return m.Setting == setting })
}
