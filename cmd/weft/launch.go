package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"weft/router"
)

// launchFlags holds the unparsed flags of launch.
type launchFlags struct {
	secretFlags
	o                      router.Options // flags that need no parsing
	ipallocRange, subnet   string
	dnsListen, dnsUpstream []string
	dnsForward             []string
	logLevel, logFormat    string
	foreground             bool
	plugin, proxy          bool
	fastPath               bool
	relay                  string
	proxyListen            []string
}

// launchConfig is the complete configuration of a router process. It contains the secret, so a background router
// receives it as JSON through a pipe.
type launchConfig struct {
	Options   router.Options
	Settings  settingValues // from which Options and the log's fields were parsed
	LogLevel  slog.Level
	LogFormat string   // "text" or "json"
	Env       []string // NAME=VALUE for a router that does not inherit the launch's environment
}

func newLaunchCmd(a *app) *cobra.Command {
	var f launchFlags
	cmd := &cobra.Command{
		Use:   "launch [flags] [peer…]",
		Short: "Start this host's router",
		Long: `Starts the router and returns once it is ready, or fails with the reason. Without
peers, a host that is not in a mesh creates one and prints the join command. With
peers, it joins their mesh. A peer is host[:port] or a join token. Joining by
host[:port] also requires the mesh secret, as a token or a password.

To bootstrap a mesh unattended, run the same command with the same password and
peers on all hosts, in any order. The first peer listed creates the mesh once a
majority of the peers are running and none is in a mesh; the others wait for it.
Tokens cannot be used for this, because only an existing mesh issues them.

Other users can see the command line, so pass secrets in a file (--token-file or
--password-file, with "-" for stdin), in WEFT_TOKEN or WEFT_PASSWORD, or at a prompt
(--password -). A weak password is rejected unless you pass --weak-password.

weft refuses to create or join a mesh whose address range overlaps this host's
networks, unless you pass --allow-overlap.

By default, the host that creates a mesh owns the whole address range and gives
parts of it to the others. --ipalloc-init selects another IPAM mode:

  consensus=N   divide the range among the first N hosts or, as soon as an address
                is needed, among those present if they are a majority
  seed=HOST,…   divide the range among the listed hosts
  observer      never vote, and request addresses only when a container needs one

consensus=N and seed apply when the mesh is created; joining hosts adopt the mesh's
mode. The setting persists across launches. To turn an observer into a regular
host, run weft set --ipalloc-init consensus.

A launch saves its flags, and names any saved flag that it drops. --resume, which
is used at boot, reuses the saved flags and peers. Flags that you pass with it
override them, and are not saved. To change a setting, use weft set.

If the router is already running with the given settings, secret and peers, the
launch succeeds and changes nothing. Otherwise it fails, and prints the command that
makes the change.

Where weft's systemd unit is installed, the router runs in that unit, which
restarts it after a crash. Otherwise it runs in the background. With --foreground,
a signal stops the router but leaves its tunnels up, as a crash does; weft stop
removes them.

Every flag can also be set by an environment variable, such as WEFT_IPALLOC_RANGE
for --ipalloc-range, and WEFT_PEERS supplies the default peers. The same variables
are read from /etc/default/weft. Flags take precedence over the environment, and the
environment over that file.`,
		Example: `  weft launch
  weft launch weft1-…
  weft launch --password-file /etc/weft.password host1 host2:6783
  weft launch --foreground --resume`,
		RunE: func(cmd *cobra.Command, args []string) error { return a.runLaunch(cmd, &f, args) },
	}
	f.define(cmd)
	return a.socketFlags(a.jsonFlag(cmd))
}

// runLaunch completes the flags and peers of a launch from their other sources, and performs it.
func (a *app) runLaunch(cmd *cobra.Command, f *launchFlags, args []string) error {
	if err := a.settings.export(); err != nil {
		return err
	}
	if f.foreground {
		a.startedBy = a.newStartCommand(cmd, f.o.Resume)
	}
	if f.o.Resume && f.foreground {
		if waiting, err := a.serveHandover(cmd.Context()); waiting {
			return err
		}
	}
	if f.o.Resume {
		if err := a.resumeFlags(cmd, f.o.StateDir); err != nil {
			return err
		}
	}
	if len(args) == 0 {
		args = a.defaultPeers()
	}
	return a.launch(cmd, *f, args)
}

func (f *launchFlags) define(cmd *cobra.Command) {
	fs := cmd.Flags()
	fs.StringVar(&f.password, "password", "", "password from which the mesh secret is derived, or - to prompt")
	fs.StringVar(&f.passwordFile, "password-file", "", "file containing the password, or - for stdin")
	fs.StringVar(&f.token, "token", "", "join token of the mesh")
	fs.StringVar(&f.tokenFile, "token-file", "", "file containing the join token, or - for stdin")
	fs.BoolVar(&f.o.WeakPassword, "weak-password", false, "accept a password that is easy to guess")
	fs.StringVar(&f.o.PeerName, "name", "", "display name of this host; overrides --nickname")
	fs.StringVar(&f.o.Nickname, "nickname", "", "nickname of this host (default the hostname)")
	fs.StringVar(&f.o.Host, "host", "", "IP address to listen on for joining hosts (default all)")
	fs.IntVar(&f.o.Port, "port", router.DefaultPort, "port for joins (TCP) and tunnels (UDP)")
	fs.StringSliceVar(&f.o.Advertise, "advertise-address", nil,
		"address[:port] at which peers can reach this host (default autodetected)")
	fs.StringVar(&f.ipallocRange, "ipalloc-range", router.DefaultRange.String(),
		"CIDR range for container addresses; empty disables IPAM")
	fs.BoolVar(&f.o.AllowOverlap, "allow-overlap", false, "allow an address range that overlaps this host's networks")
	fs.StringVar(&f.subnet, "ipalloc-default-subnet", "",
		"subnet for containers that do not specify one (default the whole range)")
	fs.StringVar(&f.o.Init, "ipalloc-init", "",
		"IPAM mode: consensus[=N], seed=HOST,… or observer (default the last mode used)")
	fs.BoolVar(&f.o.Ephemeral, "ephemeral", false,
		"never vote, and be removed from the mesh automatically after --ephemeral-timeout")
	fs.DurationVar(&f.o.EphemeralTimeout, "ephemeral-timeout", router.DefaultEphemeralTimeout,
		"absence after which an --ephemeral host is removed, at least 1m")
	fs.BoolVar(&f.o.Node, "node", false,
		"node mode for Kubernetes, Nomad and Podman: connect the host to its workloads, and NAT their egress")
	fs.StringSliceVar(&f.o.AcceptRoutes, "accept-routes", nil,
		"use other hosts' routes within these comma-separated `prefixes`; private means RFC 1918")
	fs.Lookup("accept-routes").NoOptDefVal = "private"
	fs.BoolVar(&f.o.IPv6, "ipv6", false,
		"also give IPv6 addresses to containers on the network weft, and to those of attach, CNI and Podman")
	fs.BoolVar(&f.o.NoDiscovery, "no-discovery", false, "connect only to the given peers, not to every known host")
	fs.BoolVar(&f.o.Resume, "resume", false, "reuse the flags and peers of the last launch")
	fs.BoolVar(&f.o.NoDNS, "no-dns", false, "disable the DNS server")
	fs.StringVar(&f.o.Domain, "dns-domain", router.DefaultDomain, "DNS domain for container names")
	fs.StringSliceVar(&f.dnsListen, "dns-listen-address", nil,
		"address[:port] for the DNS server (default 169.254.53.1 and the Docker bridge)")
	fs.Uint32Var(&f.o.DNSTTL, "dns-ttl", router.DefaultTTL, "TTL of mesh DNS records, in seconds")
	fs.StringVar(&f.o.DNSOrder, "dns-order", router.OrderNearest,
		"order of DNS answers, for load balancing: nearest or shuffle")
	fs.StringSliceVar(&f.dnsUpstream, "dns-upstream", nil,
		"address[:port] of upstream DNS servers (default from resolv.conf)")
	fs.StringSliceVar(&f.dnsForward, "dns-forward", nil,
		"split DNS: forward a domain to other servers, as domain=address[:port][,address…]")
	fs.BoolVar(&f.o.DNSRebindProtect, "dns-rebind-protect", false,
		"reject private addresses in upstream DNS answers (DNS rebinding protection)")
	fs.DurationVar(&f.o.FallbackTimeout, "dns-fallback-timeout", router.DefaultFallbackTimeout,
		"timeout for upstream DNS queries")
	fs.BoolVar(&f.o.Catalog, "catalog", false,
		"serve a Consul-compatible catalog at 169.254.53.1:8500, and publish traefik.* labels")
	fs.BoolVar(&f.o.NoRewriteHosts, "no-rewrite-hosts", false, "do not modify /etc/hosts in containers")
	fs.BoolVar(&f.o.NoMulticastRoute, "no-multicast-route", false, "do not route multicast over the mesh")
	fs.IntVar(&f.o.MTU, "mtu", 0, "MTU of the tunnels, in bytes (default autodetected)")
	fs.StringVar(&f.o.Datapath, "datapath", "auto", "WireGuard implementation: auto, kernel, userspace or wireguard-go")
	fs.BoolVar(&f.fastPath, "fast-path", true,
		"forward container traffic with an eBPF flow cache; before Linux 6.12, only if set explicitly")
	fs.StringVar(&f.o.HTTPAddr, "http-addr", "127.0.0.1:6784",
		"loopback address for the web UI and read-only API; empty disables them")
	fs.StringVar(&f.o.MetricsAddr, "metrics-addr", "127.0.0.1:6782",
		"address for Prometheus metrics; empty disables them")
	fs.StringVar(&f.o.StateDir, "state-dir", router.DefaultStateDir, "directory of the router's state")
	fs.StringVar(&f.o.DockerAPI, "docker-api", "",
		"address of the Docker API (default DOCKER_HOST, or the Docker socket)")
	fs.IntVar(&f.o.ConnLimit, "conn-limit", 200, "maximum number of concurrent joins and RPCs from other hosts")
	fs.StringVar(&f.logLevel, "log-level", "info", "log level: debug, info, warn or error")
	fs.StringVar(&f.logFormat, "log-format", "text", "log format: text or json")
	fs.BoolVar(&f.o.NoPortMapping, "no-port-mapping", false, "do not request a port mapping from the NAT gateway")
	fs.StringVar(&f.relay, "relay", "on", "relay encrypted traffic between hosts that have no direct path: on or off")
	fs.BoolVar(&f.plugin, "plugin", true, "serve the Docker network plugin, for docker run --network weft")
	fs.BoolVar(&f.foreground, "foreground", false,
		"stay in the foreground, for systemd and containers; a signal leaves the tunnels up")
	f.defineProxy(fs)
}

// defineProxy defines the flags of the Docker API proxy.
func (f *launchFlags) defineProxy(fs *pflag.FlagSet) {
	fs.BoolVar(&f.proxy, "proxy", true,
		"serve the Docker API proxy for weft env, whose containers need no --network weft")
	fs.StringSliceVarP(&f.proxyListen, "proxy-listen", "H", nil,
		"also serve the API proxy at unix:///path or, with TLS, tcp://address:port")
	fs.StringVar(&f.o.ProxyTLS.CA, "tlscacert", "", "CA certificate file for verifying API proxy clients")
	fs.StringVar(&f.o.ProxyTLS.Cert, "tlscert", "", "TLS certificate file of the API proxy")
	fs.StringVar(&f.o.ProxyTLS.Key, "tlskey", "", "TLS key file of the API proxy")
	fs.BoolVar(&f.o.NoDefaultIPAlloc, "no-default-ipalloc", false,
		"API proxy: attach only containers that set WEFT_CIDR or WEAVE_CIDR")
	fs.BoolVar(&f.o.WithoutDNS, "without-dns", false, "API proxy: containers neither register nor resolve mesh names")
	fs.BoolVar(&f.o.RewriteInspect, "rewrite-inspect", false,
		"API proxy: report the mesh address as NetworkSettings.IPAddress")
	fs.StringVar(&f.o.HostnameFromLabel, "hostname-from-label", "",
		"API proxy: take the hostname from this label instead of the container name")
	fs.StringVar(&f.o.HostnameMatch, "hostname-match", "(.*)",
		"API proxy: regular expression to replace in the hostname")
	fs.StringVar(&f.o.HostnameReplacement, "hostname-replacement", "$1",
		"API proxy: replacement for --hostname-match; $1 is its first group")
}

// proxyOnlyFlags have no effect without the API proxy.
var proxyOnlyFlags = []string{
	"no-default-ipalloc",
	"without-dns",
	"rewrite-inspect",
	"hostname-from-label",
	"hostname-match",
	"hostname-replacement",
}

// launch validates the configuration and starts the router, or runs it in this process with --foreground.
func (a *app) launch(cmd *cobra.Command, f launchFlags, args []string) error {
	f.o.RunDir = a.runDir
	p, peersErr := parsePeers(args)
	c, configErr := f.config(cmd.Flags())
	source, secretErr := a.chooseSecret(f.secretFlags, len(p.Tokens) > 0)
	if err := errors.Join(peersErr, checkAcceptRoutes(cmd, args), secretErr, configErr); err != nil {
		if len(a.settings.vars) > 0 {
			hint := "settings were also read from " + settingsFile + ", where a comment needs a line of its own"
			return usageHint(cmd, hint, "%w", err)
		}
		return usage(cmd, "%w", err)
	}
	if err := a.needRoot("launch"); err != nil {
		return err
	}
	for _, w := range a.launchWarnings(cmd, c, source, len(p.Tokens) > 0) {
		fmt.Fprintln(a.stderr, "weft: warning: "+w)
	}
	ctx := cmd.Context()
	if err := a.readSecret(ctx, source, &p, &c.Options); err != nil {
		return err
	}
	c.Options.Targets, c.Options.Named = p.Targets, p.Hosts
	forgetSecrets()
	c.Settings = a.givenSettings(cmd, !f.o.Resume && !f.foreground)
	if f.foreground {
		return a.foreground(ctx, c, a.recordLaunch(cmd, c, true))
	}
	running, err := a.stayingRouter(ctx)
	if err != nil {
		return err
	}
	if running != nil {
		return a.repeatLaunch(ctx, c, running)
	}
	launched := a.recordLaunch(cmd, c, false)
	greeting, err := a.start(ctx, c)
	if err != nil {
		return err
	}
	launched()
	return a.greet(greeting, true)
}

// launchWarnings lists the settings that have no effect. source is the secret that was chosen, if it is
// not a token among the peers.
func (a *app) launchWarnings(cmd *cobra.Command, c launchConfig, source secretSource, tokenPeer bool) []string {
	warnings := append(unknownEnv(cmd.Root(), os.Environ()), a.settings.warnings(cmd.Root())...)
	for _, name := range proxyOnlyFlags {
		if c.Options.NoProxy && cmd.Flags().Changed(name) {
			warnings = append(warnings, "--"+name+" has no effect, because the API proxy is disabled")
		}
	}
	other := tokenPeer || source.flag != "" && !a.fromFile[source.flag]
	for _, name := range []string{"password", "password-file", "token", "token-file"} {
		if value, set := a.settings.value(name); set && other && source != (secretSource{name, value}) {
			warnings = append(warnings, fmt.Sprintf("%s in %s is overridden for this launch only: "+
				"remove it unless it is for the same mesh", envName(name), settingsFile))
		}
	}
	return warnings
}

// greet prints the launch message. changed is false if the router was already running.
func (a *app) greet(greeting []string, changed bool) error {
	if a.asJSON {
		return a.printJSON(map[string]any{"greeting": append([]string{}, greeting...), "changed": changed})
	}
	if len(greeting) == 0 {
		return nil
	}
	_, err := fmt.Fprintln(a.stderr, strings.Join(greeting, "\n")) // stdout is reserved for data
	return err
}

// Format keeps the secret out of logs if a launchConfig is ever printed.
func (launchConfig) Format(f fmt.State, _ rune) { fmt.Fprint(f, "(launch configuration)") }
