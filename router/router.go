package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"weft/api"
	"weft/docker"
	"weft/host"
	"weft/internal/portmap"
	"weft/internal/relisten"
	"weft/internal/statedb"
	"weft/internal/wait"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/expose"
	"weft/router/internal/catalog"
	"weft/router/internal/diagnostics"
	"weft/router/internal/directory"
	"weft/router/internal/dockersetup"
	"weft/router/internal/guard"
	"weft/router/internal/holders"
	"weft/router/internal/ipv6"
	"weft/router/internal/networks"
	"weft/router/internal/peerlog"
	"weft/router/internal/policy"
	"weft/router/internal/replicated"
	"weft/router/internal/routes"
	"weft/router/internal/targets"
	"weft/router/internal/vip"
	"weft/router/internal/wgclients"
	"weft/router/multicast"
	"weft/router/names"
	"weft/router/payload"
	"weft/router/report"
	"weft/router/space"
	"weft/router/statefile"
	"weft/router/tunnel"
)

const (
	wireGuardName = host.Tunnel
	resyncEvery   = 30 * time.Second
)

// Router is the weft daemon of one host. Create it with New, and call Run once.
type Router struct {
	*shared

	// Each of these parts calls only those above it, except that handlers calls back through lifecycle.
	underlay   *underlay
	reconciler *reconciler
	joiner     *joiner
	reporter   *reporter
	handlers   *handlers
	wiring     *wiring

	lock  runLock
	ready chan struct{}
	done  ending
}

// assemble creates a router's parts. The components are created later, by wiring.makeParts.
func assemble(s *shared) *Router {
	r := &Router{shared: s, ready: make(chan struct{}), done: ending{c: make(chan struct{})}}
	r.underlay = &underlay{shared: s}
	r.reconciler = &reconciler{shared: s, underlay: r.underlay, poke: make(chan struct{}, 1)}
	r.joiner = &joiner{shared: s, underlay: r.underlay, reconciler: r.reconciler}
	r.reporter = &reporter{shared: s, underlay: r.underlay, reconciler: r.reconciler, joiner: r.joiner}
	r.handlers = &handlers{
		shared:     s,
		reconciler: r.reconciler,
		joiner:     r.joiner,
		reporter:   r.reporter,
		lifecycle:  r,
		done:       &r.done,
	}
	r.wiring = &wiring{
		shared:     s,
		underlay:   r.underlay,
		reconciler: r.reconciler,
		joiner:     r.joiner,
		reporter:   r.reporter,
		done:       &r.done,
	}
	return r
}

// shared is the state that all parts of a router use. Its fields are assigned only while the router starts.
type shared struct {
	o      Options
	log    *slog.Logger
	id     *peer.Identity
	launch launchState
	member membership
	db     *statefile.File

	mesh   *mesh.Mesh
	host   *host.Host
	docker *docker.Client

	components
	listeners relisten.Set

	view   atomic.Pointer[view] // the state and plan of the last pass
	passes wait.Broadcast       // woken after every pass

	entries replicated.Registry // oplog entry kinds that features have registered
}

// components are the features of a router, which makeParts creates.
type components struct {
	space       *space.Space
	containers  *attach.Containers
	names       *names.Names
	networks    *networks.Tracker
	exposer     *expose.Exposer
	clients     *wgclients.Registry
	routes      *routes.Feature
	routeDialer *routes.Dialer
	balancer    *vip.Balancer
	multicast   *multicast.Multicast
	tunnels     *tunnel.Tunnels
	ports       *portmap.Mapper
	network     *dockersetup.Network
	diagnostics *diagnostics.Service
	guard       *guard.Guard
	policy      *policy.Feature
	holders     *holders.Registry
	ipv6        *ipv6.Feature
	catalog     *catalog.Feature
	targets     *targets.Book
}

// launchState is what the router knows about its own launch.
type launchState struct {
	fresh      bool                      // there was no state before this launch
	madeDevice bool                      // this launch created the tunnel device
	kept       atomic.Bool               // see Keep
	declined   atomic.Pointer[api.Error] // why this host refused to join a mesh that it contacted
	began      time.Time
	dnsErr     error // why the first pass could not open the DNS listeners
	kernelErr  error // the result of a kernel check that did not prevent the start
	dockerErr  error // why --docker-api could not be reached at the start
}

// ending records whether and why the router exits.
type ending struct {
	c       chan struct{} // closed once, when a stop or reset is complete
	once    sync.Once
	run     atomic.Pointer[context.Context] // cancelled before any part of the router shuts down
	stopped atomic.Bool                     // a stop or reset has begun

	connecting sync.RWMutex // read-locked during POST /connect, to delay a restart: see awaitSwitch
	switching  atomic.Bool  // the router exits in order to join another mesh
}

// view is an immutable snapshot of the state and plan of one pass.
type view struct {
	State  *mesh.State
	Folded payload.Folded
	Ring   *ipam.Ring
	Ledger *ipam.Ledger      // nil while the range is not known
	Stray  []ipam.Allocation // local allocations in ranges that another host now owns
	Plan   plan
	MTU    int
	// Servers are the addresses on which the DNS server listens for containers.
	Servers []netip.Addr
	// Directory has the networks and members. reconciler.directory adds the current names.
	Directory directory.Directory

	// Plan follows from these.
	inputs   inputs
	meshPlan meshPlan
	// members are the other hosts that may still run containers: those not reset, evicted or removed.
	members []mesh.Host
	// allowed are the allowed IPs of each peer, as the tunnels have them.
	allowed map[peer.ID][]netip.Prefix
}

// New validates the options, locks the run directory and opens the state. It does not change the host's network or
// contact other hosts. If Run is never called, the caller must call Close.
func New(o Options) (_ *Router, err error) {
	if o, err = o.withDefaults(); err != nil {
		return nil, err
	}
	if os.Geteuid() != 0 {
		return nil, &api.Error{Msg: "weft needs root to create network devices", Tip: "sudo weft launch …", Code: 403}
	}
	r := assemble(&shared{o: o})
	r.log = peerlog.New(o.Log, r.reconciler.nicknameOf)
	r.listeners = relisten.Set{Tolerate: o.Tolerate, Log: r.log}
	defer func() {
		if err == nil {
			return
		}
		err = errors.Join(err, r.Close())
	}()
	for _, dir := range []string{o.StateDir, o.RunDir} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("create directory: %w", err)
		}
	}
	crashed, err := r.takeLock()
	if err != nil {
		return nil, err
	}
	if err := r.openState(crashed); err != nil {
		return nil, err
	}
	init, err := space.ParseInit(r.member.Init)
	if err != nil {
		return nil, err
	}
	if r.member.Founded && init.Observer {
		return nil, &api.Error{
			Msg:  "an observer cannot create a mesh, because no host would own its addresses",
			Code: 400,
			Tip:  "list the hosts to join, or launch this host without --ipalloc-init observer",
		}
	}
	if r.member.Founded && r.o.Ephemeral {
		return nil, &api.Error{
			Msg:  "an ephemeral host cannot create a mesh, because it never votes",
			Code: 400,
			Tip:  "give it the token of an existing mesh, or launch it without --ephemeral",
		}
	}
	r.host = host.New(r.log)
	r.o.noRewrites = host.ForbidsRewrites()
	if o.IPv6 && !o.tolerates("ipv6") { // a low MTU is not fatal, because it depends on the peers and may change
		if err := host.CheckIPv6(0); err != nil {
			return nil, err
		}
	}
	if r.member.Founded {
		if err := r.underlay.checkFounding(r.member.Founding); err != nil {
			return nil, err
		}
		r.member.Founding.Founder = r.id.ID()
	}
	if err := r.wiring.makeParts(init); err != nil {
		return nil, err
	}
	// `weft doctor` finds a start in the log by "new_identity", and that of release 0.2.0 by "router made".
	r.log.Info("starting weft on this host (router made)",
		"version", o.Version, "peer", r.id.ID().String(), "name", o.Nickname, "new_identity", r.launch.fresh)
	return r, nil
}

// nicknameOf returns a host's nickname as of the last reconciliation, or "". It takes no lock.
func (r *reconciler) nicknameOf(id peer.ID) string {
	v := r.view.Load()
	if v == nil {
		return ""
	}
	h, _ := v.State.Host(id)
	return h.Record.Nickname
}

// openState loads the host's identity and mesh membership. crashed is true if the last router did not exit cleanly.
func (r *Router) openState(crashed bool) error {
	o, empty := r.o, emptyState(r.o.StateDir)
	var err error
	if r.id, r.launch.fresh, err = peer.LoadIdentity(o.StateDir); err != nil {
		return err
	}
	r.launch.fresh = r.launch.fresh && empty
	if r.db, err = statefile.Open(o.StateDir, o.RunDir); err != nil {
		return err
	}
	damaged := r.db.Damaged
	if damaged != "" {
		r.log.Error(damaged, "restore", statefile.RestoreTip(o.StateDir))
	}
	if r.member, err = resolveMembership(o, r.db, crashed); err != nil {
		var e *api.Error
		if damaged != "" && errors.As(err, &e) {
			err = &api.Error{Msg: damaged, Err: err, Code: e.Code, Tip: e.Tip}
		}
		return err
	}
	if r.member.Lost && damaged == "" {
		r.log.Error("the state file is gone; recovering from this host's peers")
	}
	if r.member.Newcomer {
		if err := mesh.Forget(r.db); err != nil {
			return err
		}
	}
	return nil
}

// Poke requests a reconciliation. It never blocks.
func (r *reconciler) Poke() { wait.Signal(r.poke) }

// Report returns the router's current state.
func (r *Router) Report() report.Report { return r.reporter.Report() }

// Measured is Report with freshly measured RTT and packet loss for each host. It takes 3 s or more if a host
// does not reply.
func (r *Router) Measured() report.Report { return r.reporter.Measured() }

// Summary returns the lines that `weft launch` prints once the router is ready: this host's identity, the peers it
// is waiting for, and how to add hosts. It contains no secrets.
func (r *Router) Summary() []string { return r.reporter.Summary() }

// Routes returns the router's HTTP API.
func (r *Router) Routes() []api.Route { return r.handlers.Routes() }

// Poke requests a reconciliation. It never blocks.
func (r *Router) Poke() { r.reconciler.Poke() }

// Ready returns a channel that is closed when the router is serving.
func (r *Router) Ready() <-chan struct{} { return r.ready }

// Done returns a channel that is closed when a stop or reset is complete and the process should exit.
func (r *Router) Done() <-chan struct{} { return r.done.c }

func (r *Router) end() { r.done.once.Do(func() { close(r.done.c) }) }

// Keep marks the launch as successful. Otherwise, Close removes what the launch has written.
func (r *Router) Keep() { r.launch.kept.Store(true) }

// Close releases the lock and the state file. Run calls it. It is idempotent.
func (r *Router) Close() error {
	var errs []error
	if r.db != nil {
		errs = append(errs, r.db.Close()) // r.db stays set: late API requests get errors
	}
	if r.lock.file != nil {
		errs = append(errs, r.clearFailure()) // before another launch can begin
		if r.host != nil {
			errs = append(errs, r.host.ReleaseTables())
			r.host.Close()
		}
		// A leftover lock file tells the next router that this one crashed.
		if r.lock.orderly {
			if err := os.Remove(r.lock.file.Name()); err != nil && !errors.Is(err, fs.ErrNotExist) {
				errs = append(errs, err)
			}
		}
		errs = append(errs, r.lock.file.Close())
		r.lock.file = nil
	}
	return errors.Join(errs...)
}

// Run reconciles the host until ctx is canceled or a component fails. It leaves tunnels, addresses and routes in
// place for the next router to adopt; only `weft stop` takes the tunnels down.
func (r *Router) Run(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, r.Close()) }()
	defer func() { err = errors.Join(err, r.host.SuspendDNS(), r.host.SuspendPorts()) }()
	if err := r.catalog.Listen(ctx); err != nil {
		return err
	}
	defer r.catalog.Close()
	if err := r.checkDockerAPI(ctx); err != nil {
		return err
	}
	if err := r.start(ctx); err != nil {
		return err
	}
	defer func() { r.tunnels.Close() }()
	if err := r.checkDNSListen(); err != nil {
		return err
	}
	proxy, err := r.wiring.newProxy()
	if err != nil {
		return err
	}
	clients, err := proxy.Listen(ctx)
	if err != nil {
		return err
	}
	driver := r.network.Listen(ctx)
	ctx, cancel := r.afterDrain(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	r.done.run.Store(&ctx)
	g.Go(func() error {
		select {
		case <-r.mesh.Ready():
			close(r.ready)
		case <-ctx.Done():
		}
		return nil
	})
	g.Go(func() error { return r.mesh.Run(ctx) })
	g.Go(func() error { return r.host.Watch(ctx, func() { r.names.GuestsChanged(); r.Poke() }) })
	g.Go(func() error { return r.host.Tracer().Run(ctx, r.routes.SetBlocked) })
	g.Go(func() error { return r.underlay.followAddresses(ctx) })
	g.Go(func() error { return r.ports.Run(ctx) })
	g.Go(func() error { return r.containers.Run(ctx) })
	g.Go(func() error { return r.network.Serve(ctx, driver) })
	g.Go(func() error { return proxy.Serve(ctx, clients) })
	g.Go(func() error { return r.reconciler.loop(ctx) })
	g.Go(func() error { return retryRefused(ctx, r.host, &r.passes, r.Poke) })
	g.Go(func() error { return r.names.Run(ctx) })
	g.Go(func() error { return r.catalog.Run(ctx) })
	g.Go(func() error { return r.exposer.Run(ctx) })
	g.Go(func() error { return r.guard.Run(ctx) })
	g.Go(func() error { return r.clients.Run(ctx) })
	g.Go(func() error { return r.routes.Run(ctx) })
	g.Go(func() error { return r.routeDialer.Run(ctx) })
	g.Go(func() error { return r.balancer.Run(ctx) })
	g.Go(func() error { return r.holders.Run(ctx) })
	g.Go(func() error { return r.multicast.Run(ctx) })
	g.Go(func() error { return r.tunnels.Run(ctx) })
	g.Go(func() error { return r.space.Run(ctx) })
	g.Go(func() error { return r.targets.Run(ctx, r.passes.Next) })
	g.Go(func() error { return r.joiner.adoptFounding(ctx) })
	g.Go(func() error { return r.joiner.keepRecoveryFile(ctx) })
	g.Go(func() error { return r.awaitSwitch(ctx) })
	g.Go(func() error { return r.watchDisk(ctx) })
	g.Go(func() error { return r.keepNodeAddress(ctx) })
	r.Poke()
	if err = g.Wait(); errors.Is(err, ErrRestart) {
		err = cmp.Or(r.abandonMesh(), err)
	}
	r.lock.orderly = !errors.Is(err, statedb.ErrUncertain)
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// clearFailure removes what a failed first launch wrote, so that the next launch starts afresh. Earlier state is
// kept.
func (r *Router) clearFailure() error {
	hadState := !r.launch.fresh && !r.member.Newcomer
	if hadState || r.launch.kept.Load() {
		return nil
	}
	if !r.launch.fresh {
		return removeToken(r.o.StateDir)
	}
	o := r.o
	o.RunDir = "" // keep the log, which explains the failure
	var err error
	if r.launch.madeDevice {
		err = r.host.Remove()
	}
	return errors.Join(err, removeFiles(o))
}

// emptyState reports whether a state directory contains no files from an earlier router.
func emptyState(dir string) bool {
	for _, f := range []string{"identity", tokenFile, statefile.Name} {
		if _, err := os.Lstat(filepath.Join(dir, f)); !errors.Is(err, fs.ErrNotExist) {
			return false
		}
	}
	return true
}

// start creates or adopts the WireGuard device and runs the first pass, before any listener opens.
func (r *Router) start(ctx context.Context) error {
	if err := cmp.Or(r.checkKernel(), r.policy.Load()); err != nil {
		return err
	}
	if err := r.host.OwnTables(); errors.Is(err, errors.ErrUnsupported) {
		r.log.Info("before Linux 6.9, `nft flush ruleset` disables weft's firewall until the router has repaired it")
	} else if err != nil {
		r.log.Warn("cannot protect the firewall tables from other programs", "err", err)
	}
	r.loadFastPath()
	if err := r.member.commit(r.o, r.db); err != nil {
		return err
	}
	var err error
	if r.launch.madeDevice, err = r.tunnels.Open(ctx); err != nil {
		return err
	}
	dropHeldSockets(r.o.RunDir)
	if err := r.writeDNSArgs(); err != nil {
		return fmt.Errorf("write the dns-args file: %w", err)
	}
	r.launch.began = time.Now()
	time.AfterFunc(sessionGrace, r.Poke) // decides again which hosts are hidden
	r.startContainers(ctx)
	r.names.Start(r.mesh)
	r.mesh.SetBase(func() []mesh.Draft { return slices.Concat(r.space.Base(), r.names.Base(), r.entries.Base()) })
	// Other errors of the first pass concern single containers or routes; they are logged, and the loop retries.
	r.launch.dnsErr = dnsListenError(r.reconciler.pass(ctx))
	return nil
}

// pokeBoth wakes both the reconciliation loop and the loop that publishes names.
func (r *reconciler) pokeBoth() {
	r.names.Wake()
	r.Poke()
}
