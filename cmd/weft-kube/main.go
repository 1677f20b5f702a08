// Command weft-kube is the main process of weft's DaemonSet (packaging/kubernetes.yaml). It launches the router with
// the cluster's token, installs the CNI plugin, compiles network policies, serves the readiness probe, and restarts
// the router after a crash. Package kube makes the decisions. It is a separate binary so that weft does not link
// client-go.
//
// It takes no arguments. The pod's WEFT_ variables configure the router, as they do for `weft launch`.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"weft/api/routerclient"
	"weft/internal/httplog"
	"weft/internal/limit"
	"weft/platform/kube"
)

// probeAddr is the address of the manifest's readiness probe.
const probeAddr = "127.0.0.1:6781"

// Limits on open connections to probeAddr.
const (
	maxProbeConns       = 1024
	maxProbeClientConns = 256 // per client address
)

// The defaults of `weft launch`.
const (
	defaultPort     = "6783"
	defaultRange    = "10.32.0.0/12"
	defaultRunDir   = "/run/weft"
	defaultStateDir = "/var/lib/weft"
)

func main() {
	if len(os.Args) > 1 {
		fmt.Fprintln(
			os.Stderr,
			"weft-kube takes no arguments and runs only in weft's DaemonSet: see docs/kubernetes.md",
		)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal kills the process.
	context.AfterFunc(ctx, stop)

	if err := run(ctx); err != nil && ctx.Err() == nil {
		fmt.Fprintln(os.Stderr, "weft-kube: error:", err)
		os.Exit(1)
	}
}

// run connects package kube to the cluster and to the local router, and supervises that router until ctx is done.
func run(ctx context.Context) error {
	opts, err := readOptions(os.Getenv)
	if err != nil {
		return err
	}
	kubeAPI, err := newCluster()
	if err != nil {
		return err
	}
	opts.Cluster, opts.Get = kubeAPI, kubeAPI.openStream

	// The image has weft beside this executable.
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate the weft executable: %w", err)
	}
	super := &supervisor{
		weftPath:      filepath.Join(filepath.Dir(self), "weft"),
		stateDir:      cmp.Or(os.Getenv("WEFT_STATE_DIR"), defaultStateDir),
		runDir:        opts.RunDir,
		binDir:        os.Getenv("WEFT_CNI_BIN_DIR"),
		confDir:       os.Getenv("WEFT_CNI_CONF_DIR"),
		firstPrepared: make(chan struct{}),
	}

	opts.Router = routerclient.New(opts.RunDir)
	opts.InstallCNI, opts.ExamineCNI, opts.ProxyConfig = super.installCNI, super.examineCNI, fetchProxyConfig
	opts.Log = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("component", "kube")
	opts.Reporter = kube.NewReporter(opts.Node, opts.Cluster, opts.Log)

	// The CNI plugin asks the enforcer to admit each pod, over a Unix socket. That must exist before the router does,
	// or the plugin would start pods without waiting for their network policies.
	enforcer := kube.NewEnforcer(opts)
	if err := serveSocket(ctx, opts, enforcer); err != nil {
		return err
	}
	go func() {
		// Preparing the first launch decides whether this is a new installation, which enforces policies by default.
		<-super.firstPrepared
		enforcer.Run(ctx)
	}()

	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", probeAddr)
	if err != nil {
		return fmt.Errorf("serve the readiness probe: %w", err)
	}
	server := serveProbe(listener, readinessHandler(&super.agent), opts.Log)
	defer server.Close()

	return super.run(ctx, opts)
}

// serveProbe serves the readiness probe in the background. Every local user can connect, so it has the limits of the
// router's listeners.
func serveProbe(listener net.Listener, handler http.HandlerFunc, log *slog.Logger) *http.Server {
	server := &http.Server{
		Handler:        handler,
		ReadTimeout:    5 * time.Second,
		WriteTimeout:   30 * time.Second,
		IdleTimeout:    time.Minute,
		MaxHeaderBytes: 64 << 10,
		ErrorLog:       httplog.New(log),
	}

	limited := limit.Listener(listener, limit.NewConns(maxProbeConns, maxProbeClientConns), log)
	// If the server fails, so does the probe.
	go func() { _ = server.Serve(limited) }()
	return server
}

// readOptions reads the settings that the agent needs from the environment.
func readOptions(getenv func(string) string) (kube.Options, error) {
	opts := kube.Options{
		Node:   getenv("NODE_NAME"),
		Policy: getenv(kube.PolicySetting),
		RunDir: cmp.Or(getenv("WEFT_RUN_DIR"), defaultRunDir),
	}

	if opts.Policy != "" && opts.Policy != "enforce" && opts.Policy != "off" {
		return opts, fmt.Errorf("%s is %q: set it to enforce or off", kube.PolicySetting, opts.Policy)
	}
	for _, name := range []string{"WEFT_CNI_BIN_DIR", "WEFT_CNI_CONF_DIR"} {
		if dir := getenv(name); dir != "" && !filepath.IsAbs(dir) {
			return opts, fmt.Errorf("%s is %q: set it to an absolute path on the node", name, dir)
		}
	}
	if opts.Node == "" {
		return opts, errors.New("NODE_NAME is not set: weft-kube runs only in weft's DaemonSet, see docs/kubernetes.md")
	}

	// The Secret is the only source of the mesh's secret and peers, so that all nodes end up in one mesh.
	for _, name := range []string{
		"WEFT_PEERS", "WEFT_PASSWORD", "WEFT_PASSWORD_FILE", "WEFT_TOKEN", "WEFT_TOKEN_FILE",
	} {
		if getenv(name) != "" {
			return opts, fmt.Errorf(
				"%s could create a second mesh: remove it, and put a token in the Secret %s instead",
				name, secretName)
		}
	}

	// The router reads these two variables itself. The agent needs them to address other nodes and to check the range.
	port, err := strconv.ParseUint(cmp.Or(getenv("WEFT_PORT"), defaultPort), 10, 16)
	if err != nil {
		return opts, fmt.Errorf("WEFT_PORT: %w", err)
	}
	opts.Port = uint16(port)
	if opts.Range, err = netip.ParsePrefix(cmp.Or(getenv("WEFT_IPALLOC_RANGE"), defaultRange)); err != nil {
		return opts, fmt.Errorf("WEFT_IPALLOC_RANGE: %w", err)
	}
	opts.APIServer, _ = netip.ParseAddr(getenv("KUBERNETES_SERVICE_HOST")) // it may be a name
	return opts, nil
}

func readinessHandler(agent *atomic.Pointer[kube.Agent]) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if a := agent.Load(); a == nil || !a.Ready() {
			http.Error(w, "not ready: see the pod's log", http.StatusServiceUnavailable)
		}
	}
}
