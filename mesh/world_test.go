package mesh

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// noRace skips a test under the race detector; the run without the detector covers all tests. The detector crashes
// in synctest bubbles, makes thousands of signatures thirty times slower, and finds nothing in a test with one
// goroutine.
func noRace(t *testing.T) {
	t.Helper()
	if raceEnabled {
		t.Skip("run without -race")
	}
}

// bubble runs a scenario with several hosts in virtual time.
func bubble(t *testing.T, scenario func(t *testing.T, w *world)) {
	t.Helper()
	noRace(t)
	// A scenario is mostly sequential, so it takes two to keep two cores busy.
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.end()
		scenario(t, w)
	})
}

// world is a set of hosts on a simulated network. A tunnel carries gossip once both sides have created it.
type world struct {
	t      *testing.T
	net    *simnet.Net
	secret secret.Secret
	boxes  []*box
	log    *slog.Logger        // for the hosts
	sleep  func(time.Duration) // advance, or time.Sleep outside a bubble

	joinsOnly bool // only joins create tunnels; learning of a host does not

	mu     sync.Mutex            // guards inside, watch, and every box's peers
	inside map[netip.Addr][]*box // by control address
	watch  func(*box)            // called when a router reports a change; may be nil
}

// box is a simulated host. Its disk, tunnels and addresses outlive its router.
type box struct {
	w      *world
	name   string
	host   *simnet.Host
	disk   *disk
	id     *peer.Identity
	secret secret.Secret
	addr   netip.Addr
	mesh5  [5]byte             // the mesh's part of a control address
	inside netip.Addr          // its control address
	device bool                // the tunnel device exists
	peers  map[netip.Addr]bool // control addresses with a tunnel
	log    *slog.Logger

	mesh      *Mesh
	cancel    context.CancelFunc
	done      chan error
	fullState func() []oplog.Draft
}

func newWorld(t *testing.T) *world {
	w := &world{
		t:      t,
		net:    simnet.New(1),
		secret: secret.New(),
		inside: make(map[netip.Addr][]*box),
		log:    slog.New(slog.NewTextHandler(t.Output(), nil)),
		sleep:  advance,
	}
	w.net.SetGate(w.gate)
	return w
}

// setWatch arranges for f to be called whenever a router reports a change.
func (w *world) setWatch(f func(*box)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.watch = f
}

func (w *world) watching() func(*box) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.watch
}

// gate passes packets between control addresses if both sides have created the tunnel.
func (w *world) gate(src, dst netip.Addr) bool {
	if !src.Is6() || src == dst {
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.tunnelLocked(src, dst) && w.tunnelLocked(dst, src)
}

// tunnelLocked reports whether the host at one control address has a tunnel to another. A clone shares the address
// of its original.
func (w *world) tunnelLocked(from, to netip.Addr) bool {
	return slices.ContainsFunc(w.inside[from], func(b *box) bool { return b.device && b.peers[to] })
}

func (b *box) control() netip.Addr { return b.inside }

func (b *box) controlOf(id peer.ID) netip.Addr { return peer.ControlAddr(b.mesh5, id) }

// box adds a host that has no router yet.
func (w *world) box(name string) *box { return w.boxAs(name, newIdentity(w.t), w.secret) }

func (w *world) boxAs(name string, id *peer.Identity, s secret.Secret) *box {
	b := &box{
		w:      w,
		name:   name,
		id:     id,
		secret: s,
		disk:   newDisk(),
		addr:   netip.AddrFrom4([4]byte{192, 168, byte(48 + (11+len(w.boxes))>>8), byte(11 + len(w.boxes))}),
		mesh5:  s.MeshID().Control(),
		peers:  make(map[netip.Addr]bool),
		log:    w.log.With("host", name),
	}
	b.inside = b.controlOf(id.ID())
	b.host = w.net.Host(name, b.addr, b.control())

	w.mu.Lock()
	w.boxes = append(w.boxes, b)
	w.inside[b.inside] = append(w.inside[b.inside], b)
	w.mu.Unlock()
	return b
}

func newIdentity(t testing.TB) *peer.Identity {
	t.Helper()
	id, err := peer.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func (b *box) target() string { return netip.AddrPortFrom(b.addr, DefaultPort).String() }

// found launches the router of the host that bootstraps the mesh.
func (b *box) found(edit ...func(*Options)) {
	b.w.t.Helper()
	b.launch(append(edit, func(o *Options) {
		o.Genesis = Genesis{
			Creator: b.id.ID(),
			Nonce:   7,
			Range:   netip.MustParsePrefix("10.32.0.0/12"),
			Subnet:  netip.MustParsePrefix("10.32.0.0/12"),
		}
	})...)
}

// join launches a router with targets.
func (b *box) join(targets ...*box) {
	b.w.t.Helper()
	b.launch(func(o *Options) {
		for _, x := range targets {
			o.Targets = append(o.Targets, x.target())
		}
	})
}

func (b *box) launch(edit ...func(*Options)) {
	b.w.t.Helper()
	opts := Options{
		Identity:  b.id,
		Secret:    b.secret,
		Nickname:  b.name,
		Endpoints: func() []netip.AddrPort { return []netip.AddrPort{netip.AddrPortFrom(b.addr, DefaultPort)} },
		Discovery: true,
		Features:  FeatureQuickCalls,
		Store:     b.disk,
		Tunnel:    b,
		Network:   b.host,
		Log:       b.log,
		Handle: func(_ context.Context, from peer.ID, method string, body []byte) ([]byte, error) {
			if method == "fail" {
				return nil, fmt.Errorf("no such thing")
			}
			return fmt.Appendf(nil, "%s to %s from %v", body, b.name, from), nil
		},
	}
	poked := make(chan struct{}, 1)
	opts.OnChange = func() {
		wait.Signal(poked)
		if watch := b.w.watching(); watch != nil {
			watch(b)
		}
	}
	opts.FullState = b.fullState
	for _, f := range edit {
		f(&opts)
	}

	m, err := New(opts)
	if err != nil {
		b.w.t.Fatal(err)
	}
	b.w.mu.Lock()
	b.device = true
	b.w.mu.Unlock()

	b.mesh, b.done = m, make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	b.cancel = cancel
	done := b.done
	go func() { done <- m.Run(ctx) }()

	// This stands in for reconciliation: the tunnels follow the state.
	go func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-poked:
				if b.w.joinsOnly {
					continue
				}
				for _, h := range m.State().Hosts {
					if h.Liveness == Evicted {
						b.noTunnelTo(h.ID)
					} else {
						b.tunnelTo(h.ID)
					}
				}
			}
		}
	}()
}

// knows gives b's router the record of x, as gossip would. The record lists the addresses of the hosts in first
// before that of x.
func (b *box) knows(x *box, first ...*box) {
	b.w.t.Helper()
	var at []netip.AddrPort
	for _, y := range append(first, x) {
		at = append(at, netip.AddrPortFrom(y.addr, DefaultPort))
	}
	b.addRecord(x.id, 1, at...)
}

// addRecord gives b's router the record of an identity, as gossip would.
func (b *box) addRecord(id *peer.Identity, epoch uint64, at ...netip.AddrPort) {
	b.w.t.Helper()
	raw, err := SignRecord(id, b.w.secret, Record{Epoch: epoch, ProtoMin: 1, ProtoMax: 1, Endpoints: at})
	if err != nil {
		b.w.t.Fatal(err)
	}
	rec, err := VerifyRecord(raw, b.w.secret)
	if err != nil {
		b.w.t.Fatal(err)
	}

	b.mesh.mu.Lock()
	defer b.mesh.mu.Unlock()
	b.mesh.members.storeRecordLocked(rec, raw, secondHand)
}

// listen accepts connections to the join port of a host without a router.
func (b *box) listen() net.Listener {
	b.w.t.Helper()
	ln, err := b.host.Listen(b.w.t.Context(), netip.AddrPortFrom(b.addr, DefaultPort))
	if err != nil {
		b.w.t.Fatal(err)
	}
	b.w.t.Cleanup(func() { _ = ln.Close() })
	return ln
}

func (b *box) tunnelTo(id peer.ID) {
	b.w.mu.Lock()
	defer b.w.mu.Unlock()
	b.peers[b.controlOf(id)] = true
}

func (b *box) noTunnelTo(id peer.ID) {
	b.w.mu.Lock()
	defer b.w.mu.Unlock()
	delete(b.peers, b.controlOf(id))
}

// Connect and LastReceive implement Tunnel for the box's router.
func (b *box) Connect(_ context.Context, h Record, _ netip.AddrPort, _ bool) error {
	b.tunnelTo(h.ID())
	return nil
}

func (b *box) LastReceive(id peer.ID) (time.Duration, bool) {
	return b.host.LastReceive(b.controlOf(id))
}

// kill simulates kill -9 of the router: its sockets close, and the tunnel device remains.
func (b *box) kill() {
	b.host.Kill()
	b.quit()
}

// crash simulates a power failure.
func (b *box) crash() {
	b.host.Crash()
	b.quit()
}

// stop simulates `weft stop`.
func (b *box) stop() {
	b.w.t.Helper()
	if err := b.mesh.AnnounceStop(context.Background()); err != nil {
		b.w.t.Errorf("%s leaves: %v", b.name, err)
	}
	b.quit()
	b.w.mu.Lock()
	b.device = false
	clear(b.peers)
	b.w.mu.Unlock()
}

func (b *box) quit() {
	if b.cancel == nil {
		return
	}
	b.cancel()
	if err := <-b.done; err != nil {
		b.w.t.Errorf("%s: run: %v", b.name, err)
	}
	b.cancel = nil
}

func (w *world) end() {
	for _, b := range w.boxes {
		b.quit()
	}
	// Wait for memberlist's last probes to time out.
	time.Sleep(30 * time.Second)
}

// cut partitions the network into two sides.
func (w *world) cut(left, right []*box) { w.each(left, right, w.net.Cut) }
func (w *world) heal(left, right []*box) {
	w.each(left, right, w.net.Heal)
}
func (w *world) each(left, right []*box, f func(a, b *simnet.Host)) {
	for _, a := range left {
		for _, b := range right {
			f(a.host, b.host)
		}
	}
}

// advance moves virtual time forward, and waits until the hosts have done all that is due by then. After a bare
// time.Sleep, a scenario races with every goroutine that wakes at the same instant. Only the scenario's own
// goroutine may call it.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// within waits until ok is true, and returns how long that took. In virtual time, it calls ok only while all hosts
// are idle.
func (w *world) within(d time.Duration, what string, ok func() bool) time.Duration {
	w.t.Helper()
	start := time.Now()
	for w.sleep(0); !ok(); w.sleep(20 * time.Millisecond) {
		if time.Since(start) > d {
			w.t.Fatalf("after %v: still waiting for: %s\n%s", d, what, w.dump())
		}
	}
	return time.Since(start)
}

// dump describes each host's view of the mesh. In a large mesh, it shows only some of the hosts that see a
// problem, to keep the message short.
func (w *world) dump() string {
	const most = 12 // hosts that are shown in full
	many := len(w.boxes) > most
	var out strings.Builder
	told := 0
	roots := make(map[[32]byte]bool)
	for _, b := range w.boxes {
		if b.mesh == nil {
			continue
		}

		st := b.mesh.State()
		var hosts []string
		alive := 0
		for _, h := range st.Hosts {
			if h.Liveness == Alive {
				alive++
			}
			if h.Liveness != Alive || !many {
				hosts = append(hosts, fmt.Sprintf("%s=%v(%d)", h.Record.Nickname, h.Liveness, len(st.Logs[h.ID])))
			}
		}

		roots[b.root()] = true
		well := len(hosts) == 0 && alive == len(w.boxes) && len(roots) == 1
		if many && (well || told == most) {
			continue
		}
		told++
		hosts = append(hosts[:min(len(hosts), most)], fmt.Sprintf("%d alive", alive))
		fmt.Fprintf(&out, "%s: %s\n  root %.4x targets %v\n  notices %q waiting %q\n  counters %v\n",
			b.name, strings.Join(hosts, " "), b.root(), b.mesh.Targets(), noticeTexts(st), st.Waiting, b.mesh.Counters())
	}

	if many {
		fmt.Fprintf(&out, "%d hosts in total, with %d root hashes; shown above are %d of those that see a problem\n", len(w.boxes), len(roots), told)
	}
	return out.String()
}

// sees returns the liveness of x as b sees it.
func (b *box) sees(x *box) Liveness {
	h, ok := b.mesh.State().Host(x.id.ID())
	if !ok {
		return -1
	}
	return h.Liveness
}

// oneMesh reports whether the boxes see each other, and no other host, as alive, and have the same oplogs.
func oneMesh(bs ...*box) bool {
	for _, a := range bs {
		alive := 0
		for _, h := range a.mesh.State().Hosts {
			if h.Liveness == Alive {
				alive++
			}
		}
		if alive != len(bs) || a.root() != bs[0].root() {
			return false
		}
		for _, b := range bs {
			if a.sees(b) != Alive {
				return false
			}
		}
	}
	return true
}

func (b *box) root() [32]byte {
	b.mesh.mu.Lock()
	defer b.mesh.mu.Unlock()
	return b.mesh.logs.replica.Root()
}

// names returns the payloads of the KindName entries in b's copy of x's oplog.
func (b *box) names(x *box) []string {
	var out []string
	for _, e := range b.mesh.State().Logs[x.id.ID()] {
		if e.Kind == oplog.KindName {
			out = append(out, string(e.Payload))
		}
	}
	return out
}

func (b *box) append(names ...string) {
	b.w.t.Helper()
	for _, n := range names {
		if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte(n)}); err != nil {
			b.w.t.Fatal(err)
		}
	}
}

// disk is an in-memory Store whose writes can be made to fail.
type disk struct {
	mu      sync.Mutex
	buckets map[string]map[string][]byte
	fail    error
}

func newDisk() *disk { return &disk{buckets: make(map[string]map[string][]byte)} }

func (d *disk) Load(bucket string) (map[string][]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.buckets[bucket]), nil
}

func (d *disk) Apply(bucket string, put map[string][]byte, del []string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.fail != nil {
		return d.fail
	}

	if d.buckets[bucket] == nil {
		d.buckets[bucket] = make(map[string][]byte)
	}
	for k, v := range put {
		d.buckets[bucket][k] = slices.Clone(v)
	}
	for _, k := range del {
		delete(d.buckets[bucket], k)
	}
	return nil
}

// copy returns the disk of a cloned machine.
func (d *disk) copy() *disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := newDisk()
	for b, kv := range d.buckets {
		c.buckets[b] = maps.Clone(kv)
	}
	return c
}

func pfx(s string) netip.Prefix { return netip.MustParsePrefix(s) }
