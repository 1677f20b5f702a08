package expose

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"weft/api"
	"weft/dns"
	"weft/host"
)

const (
	resolvectlTimeout = 5 * time.Second
	// quickAttempts covers a resolver that is slow at boot. It may also be gone for good, so later only the periodic
	// check retries.
	quickAttempts = 5
	// resolverPause is the minimum time between later checks. Run retries every second while any exposure fails.
	resolverPause = 10 * time.Second
)

// publishInstead is the hint for hosts on which --dns cannot work.
const publishInstead = "to open one service to this host's users, publish it on loopback, as in " +
	"`weft expose --publish 127.0.0.1:5432:db:5432`: see docs/expose.md"

// resolver makes systemd-resolved send the mesh's domains to weft. All settings belong to host.ExposedLink, and
// systemd-resolved forgets them with that interface. So nothing is ever undone here, and nothing remains after a
// rollback or a purge.
type resolver struct {
	domains         []string
	noServer        bool // see Options.NoHostDNS
	log             *slog.Logger
	upstreamServers func() ([]netip.Addr, error)                                // dns.ResolvedUpstreams
	resolvectl      func(ctx context.Context, args ...string) ([]string, error) // resolvectl

	mu          sync.Mutex // guards the fields below
	attempts    int        // calls of applySettings
	settled     bool       // a call has succeeded, or quickAttempts have failed
	lastAttempt time.Time  // when the last call returned
	lastErr     error      // of that call
}

func newResolver(o Options) *resolver {
	domains := []string{o.Domain}
	if second := dns.SecondDomain(o.Domain); second != "" {
		domains = append(domains, strings.TrimSuffix(second, "."))
	}
	return &resolver{
		domains:         domains,
		noServer:        o.NoHostDNS,
		log:             o.Log,
		upstreamServers: dns.ResolvedUpstreams,
		resolvectl:      resolvectl,
	}
}

// lastResult reports whether the quick attempts are over, and returns the error of the last attempt.
func (r *resolver) lastResult() (settled bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.settled, r.lastErr
}

// applyIfDue calls applySettings during the quick attempts, and later at most once in resolverPause. It returns false
// while it should be called again soon.
func (r *resolver) applyIfDue(ctx context.Context) bool {
	r.mu.Lock()
	due := !r.settled || time.Since(r.lastAttempt) >= resolverPause
	r.mu.Unlock()
	if !due {
		return true
	}

	// Only the first of a series of failures is logged.
	_, previous := r.lastResult()
	err := r.applySettings(ctx)
	if err != nil && previous == nil && ctx.Err() == nil {
		r.log.Warn("cannot make this host resolve mesh names", "err", err)
	}
	settled, _ := r.lastResult()
	return settled
}

// applySettings configures systemd-resolved, and records the result. It is idempotent. The caller must hold
// Exposer.changeLock: an interface that was recreated halfway would get the server without the domains, and thus all
// queries.
func (r *resolver) applySettings(ctx context.Context) error {
	err := r.checkUsable(ctx)
	if err == nil {
		err = r.configureLink(ctx)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempts++
	r.settled = r.settled || err == nil || r.attempts >= quickAttempts
	r.lastAttempt = time.Now()
	r.lastErr = err
	return err
}

// checkUsable returns an error unless systemd-resolved can safely send the mesh's domains to weft. It changes nothing.
func (r *resolver) checkUsable(ctx context.Context) error {
	if r.noServer {
		return cannotResolve(fmt.Sprintf("weft's DNS server is not at %v:53", host.BridgeAddr),
			"check --no-dns, --dns-listen-address and --port-53 in `weft settings`")
	}

	// This check comes first, because resolvectl would start a service that was stopped.
	upstream, err := r.upstreamServers()
	if err != nil {
		return cannotResolve(err.Error(), publishInstead)
	}
	servers, err := r.resolvectl(ctx, "dns")
	if err != nil {
		return cannotResolve(err.Error(), publishInstead)
	}

	// Before systemd 257, a server on any interface disables the fallback servers.
	if len(upstream) > 0 && !slices.ContainsFunc(servers, isServer) {
		return cannotResolve("systemd-resolved has only its fallback servers, and might stop using them",
			"add your DNS servers to DNS= in /etc/systemd/resolved.conf, and restart systemd-resolved")
	}
	return nil
}

func cannotResolve(reason, tip string) error {
	return api.Conflict(tip, "this host cannot resolve mesh names: %s", reason)
}

// isServer reports whether a word has the form ADDRESS[:PORT][%INTERFACE][#NAME].
func isServer(word string) bool {
	if i := strings.IndexAny(word, "%#"); i >= 0 {
		word = word[:i]
	}
	_, notAddr := netip.ParseAddr(word)
	_, notAddrPort := netip.ParseAddrPort(word)
	return notAddr == nil || notAddrPort == nil
}

// configureLink gives the interface its settings, unless it has them.
func (r *resolver) configureLink(ctx context.Context) error {
	const link = host.ExposedLink
	var routed []string
	for _, d := range r.domains {
		// These are routing domains, because Docker would copy a search domain into every container.
		routed = append(routed, "~"+d)
	}
	server := host.ExposedDNS.String()

	// Nothing needs to change if the interface still has its server and domains. DNS over TLS is checked too: before
	// systemd 252, a restart of systemd-resolved keeps all of the settings below except that one.
	status, err := r.resolvectl(ctx, "status", link)
	lacks := func(word string) bool { return !slices.Contains(status, word) }
	routesNames := !lacks(server) && !slices.ContainsFunc(routed, lacks)
	if err == nil && routesNames && lacks("+DNSOverTLS") {
		return nil
	}

	for _, args := range [][]string{
		{"default-route", link, "no"},
		{"llmnr", link, "no"}, // or lookups of single labels would also wait for this interface
		{"dnssec", link, "no"},
		{"dnsovertls", link, "no"},
		append([]string{"domain", link}, routed...),
		{"dns", link, server}, // last: on its own, it would get all queries
	} {
		if _, err := r.resolvectl(ctx, args...); err != nil {
			return err
		}
	}

	r.log.Info("systemd-resolved now sends mesh names to weft", "domains", r.domains)
	return nil
}

// warnings reports a resolver that was also pointed to weft manually. That server competes with --dns for each query.
func (r *resolver) warnings() []string {
	upstream, _ := r.upstreamServers()
	if !slices.Contains(upstream, host.BridgeAddr) {
		return nil
	}
	return []string{fmt.Sprintf("systemd-resolved also queries %v, so a name may still mean another network's "+
		"container: remove that server and its domains from /etc/systemd/resolved.conf or its drop-ins, "+
		"and restart systemd-resolved; "+
		"that ends reverse lookups of mesh addresses, and mesh names on Docker's default bridge", host.BridgeAddr)}
}

// resolvectl runs that program, and returns the words of its output.
func resolvectl(ctx context.Context, args ...string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, resolvectlTimeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, "resolvectl", args...)
	// With NOTIFY_SOCKET, resolvectl would report its exit status to systemd.
	cmd.Env = []string{}
	out, err := cmd.CombinedOutput()
	if err == nil {
		return strings.Fields(string(out)), nil
	}

	// The context's error explains more than "signal: killed".
	err = cmp.Or(ctx.Err(), err)
	if text := strings.TrimSpace(string(out)); text != "" {
		err = fmt.Errorf("%w: %s", err, text)
	}
	return nil, fmt.Errorf("resolvectl %s: %w", strings.Join(args, " "), err)
}
