package mesh

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
	"weft/dev/testenv"
	"weft/mesh/oplog"
	"weft/peer"
)

// simSeeds is the number of scenarios that `make test-system` runs. `make sim WEFT_SEEDS=n` runs more, and
// `make sim WEFT_SEED=x` replays one with the hosts' logs.
const simSeeds = 100

// At most one in this many scenarios may need the operator. About one in thirty does.
const introducedAtMost = 16

// TestSimulations runs random scenarios with three to five hosts. They include joins, stops, resets, crashes,
// restarts with the same, an empty or an outdated disk, partitions, one-way links, flapping links, suspended
// machines, packet loss, duplication and reordering, address changes, malicious members (see sim.lie) and writes.
// Some invariants must always hold (see sim.check). Once the network heals, the hosts must find each other and
// converge (see sim.heal). They must do so automatically, except in the few scenarios where no host has a current
// address of another (see sim.introduce).
//
// The seed determines the scenario, the keys and the network's randomness. It does not determine the order in
// which Go runs simultaneous events, or the randomness of memberlist and the mesh. A seed therefore repeats the
// scenario exactly but the run only approximately, and some failures need several runs with the same seed (go test
// -count).
//
//weft:stage long-simulations
func TestSimulations(t *testing.T) {
	testenv.Slow(t)
	noRace(t)
	seeds := testenv.Seeds(t, simSeeds)

	var took []time.Duration
	failed, introduced := 0, 0
	for _, seed := range seeds {
		if failed == 3 {
			break
		}
		ok := t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed)
			synctest.Test(t, func(t *testing.T) {
				s := newSim(t, seed, testenv.Replaying())
				defer s.stop()
				s.scenario()
				took = append(took, s.heal())
				if s.connects > 0 {
					introduced++
				}
			})
		})
		if !ok {
			failed++
			t.Logf("to reproduce: make sim WEFT_SEED=%d", seed)
		}
	}

	slices.Sort(took)
	if len(took) > 0 {
		t.Logf("%d scenarios; converged after %v at p50, %v at p99, %v at worst; %d needed the operator",
			len(took), took[len(took)/2], took[len(took)*99/100], took[len(took)-1], introduced)
	}
	// Without this check, hosts that forget their peers' addresses would pass, because the operator connects them.
	if introduced > 1+len(took)/introducedAtMost {
		t.Errorf("%d of %d scenarios needed the operator", introduced, len(took))
	}
}

// sim is one simulated scenario.
type sim struct {
	*world
	rng    *rand.Rand
	hosts  []*actor
	told   []string // the events so far
	begun  time.Time
	grants map[string]*given // by payload
	// every entry that any host has ever held, by author, epoch and sequence number
	seen  map[string]string
	wrote map[string]bool  // every payload that any host has written
	made  []*peer.Identity // invented by malicious members; no real host has them
	quiet *slog.Logger     // for the hosts; if nil, their logs are shown
	addrs byte             // last byte of the latest address that a host moved to

	paused   time.Time // when the last suspended host resumes
	connects int       // how often the operator connected hosts: see introduce
}

// given is a grant whose Append has succeeded.
type given struct {
	by   *actor
	lost bool // the last disk that held it is gone, so it cannot be recovered
}

// actor is a host together with the state that its router would keep.
type actor struct {
	*box
	up, gone bool // gone: reset

	mu     sync.Mutex      // guards names
	names  map[string]bool // registered now
	number int
	copies []backup
}

// backup is a copy of a host's disk.
type backup struct {
	disk  *disk
	names map[string]bool
}

func newSim(t *testing.T, seed uint64, loud bool) *sim {
	s := &sim{
		world:  newWorld(t),
		rng:    rand.New(rand.NewPCG(seed, 1)),
		begun:  time.Now(),
		addrs:  100,
		grants: make(map[string]*given),
		seen:   make(map[string]string),
		wrote:  make(map[string]bool),
	}
	s.world.net = simnet.New(seed)
	s.world.net.SetGate(s.gate)
	if !loud {
		s.quiet = slog.New(slog.DiscardHandler)
	}
	return s
}

func (s *sim) tell(format string, args ...any) {
	line := fmt.Sprintf("%7.2fs ", time.Since(s.begun).Seconds()) + fmt.Sprintf(format, args...)
	s.told = append(s.told, line)
	if s.quiet == nil {
		fmt.Fprintln(s.t.Output(), line)
	}
}

func (s *sim) fail(format string, args ...any) {
	s.t.Helper()
	s.t.Fatalf("%s\nevents:\n%s\nviews of the hosts:\n%s", fmt.Sprintf(format, args...), strings.Join(s.told, "\n"), s.dump())
}

func (s *sim) stop() {
	for _, b := range s.boxes {
		b.quit()
	}
	// Wait for memberlist's last probes to time out.
	time.Sleep(30 * time.Second)
}

func (s *sim) add() *actor {
	a := &actor{box: s.box(fmt.Sprintf("host%d", len(s.hosts)+1)), names: make(map[string]bool)}
	if s.quiet != nil {
		a.log = s.quiet
	}
	a.fullState = func() []oplog.Draft {
		a.mu.Lock()
		defer a.mu.Unlock()
		var ds []oplog.Draft
		for n := range a.names {
			ds = append(ds, oplog.Draft{Kind: oplog.KindName, Payload: []byte("+" + n)})
		}
		return ds
	}
	s.hosts = append(s.hosts, a)
	return a
}

// some picks a random host for which like is true, or nil.
func (s *sim) some(like func(a *actor) bool) *actor {
	var as []*actor
	for _, a := range s.hosts {
		if like(a) {
			as = append(as, a)
		}
	}
	if len(as) == 0 {
		return nil
	}
	return as[s.rng.IntN(len(as))]
}

func isUp(a *actor) bool   { return a.up }
func isDown(a *actor) bool { return !a.up && !a.gone }

func (s *sim) scenario() {
	n := 3 + s.rng.IntN(3)
	s.add().found()
	s.hosts[0].up = true
	for range 1 + s.rng.IntN(2) {
		a := s.add()
		a.join(s.hosts[0].box)
		a.up = true
	}
	s.tell("%d hosts", len(s.hosts))
	time.Sleep(3 * time.Second)

	for range 12 + s.rng.IntN(14) {
		s.step(n)
		s.check()
		// Sleep for 10 ms to 10 s, with short and long pauses equally likely.
		time.Sleep(10 * time.Millisecond << s.rng.IntN(11))
	}
}

// step performs one random action.
func (s *sim) step(hosts int) {
	switch k := s.rng.IntN(100); {
	case k < 30:
		s.write()
	case k < 36:
		s.fresh(hosts)
	case k < 42:
		if a := s.some(isUp); a != nil {
			a.mu.Lock()
			names := make(map[string]bool)
			for n := range a.names {
				names[n] = true
			}
			a.mu.Unlock()
			a.copies = append(a.copies, backup{a.disk.copy(), names})
			s.tell("%s: its disk is copied", a.name)
		}
	case k < 54:
		s.goDown()
	case k < 70:
		s.comeBack()
	case k < 85:
		s.disturb()
	case k < 90:
		s.move()
	case k < 97:
		s.lie()
	default:
		s.reset()
	}
}

func (s *sim) write() {
	a := s.some(isUp)
	if a == nil {
		return
	}

	var ds []oplog.Draft
	for range 1 + s.rng.IntN(3) {
		a.mu.Lock()
		a.number++
		id := fmt.Sprintf("%s/%d", a.name, a.number)
		kind, payload := oplog.KindName, "+"+id
		switch {
		case s.rng.IntN(3) == 0:
			kind, payload = oplog.KindIPAM, id
		case s.rng.IntN(3) == 0 && len(a.names) > 0:
			id = slices.Min(keys(a.names))
			payload = "-" + id
			delete(a.names, id)
		default:
			a.names[id] = true
		}
		a.mu.Unlock()
		s.wrote[payload] = true
		ds = append(ds, oplog.Draft{Kind: kind, Payload: []byte(payload)})
		s.tell("%s: writes %s", a.name, payload)
	}

	if _, err := a.mesh.Append(ds...); err != nil {
		s.fail("%s appends: %v", a.name, err)
	}
	for _, d := range ds {
		if d.Kind == oplog.KindIPAM {
			s.grants[string(d.Payload)] = &given{by: a}
		}
	}
}

func keys[V any](m map[string]V) []string {
	var out []string
	for k := range m {
		out = append(out, k)
	}
	return out
}

// fresh starts a new host, with one or two targets that may be unreachable.
func (s *sim) fresh(hosts int) {
	if len(s.hosts) >= hosts {
		return
	}
	targets := s.targets()
	a := s.add()
	s.tell("%s: joins", a.name)
	a.join(targets...)
	a.up = true
}

func (s *sim) targets() []*box {
	var out []*box
	for range 2 {
		out = append(out, s.hosts[s.rng.IntN(len(s.hosts))].box)
	}
	return out
}

var errPowerCut = errors.New("the power is cut")

func (s *sim) goDown() {
	a := s.some(isUp)
	if a == nil {
		return
	}

	switch s.rng.IntN(3) {
	case 0:
		s.tell("%s: stops", a.name)
		// AnnounceStop may fail, because a partitioned host cannot notify any peer.
		if err := a.mesh.AnnounceStop(s.t.Context()); err != nil {
			s.tell("%s: %v", a.name, err)
		}
		a.quit()
		a.bare()
	case 1:
		s.tell("%s: is killed", a.name)
		s.mayLose(func() {
			// Nothing is written during shutdown.
			a.disk.refuse(errPowerCut)
			a.kill()
		})
	default:
		s.tell("%s: crashes", a.name)
		s.mayLose(func() {
			a.disk.refuse(errPowerCut)
			a.crash()
			a.bare()
		})
	}
	a.up = false
}

// bare removes the host's tunnel device.
func (b *box) bare() {
	b.w.mu.Lock()
	defer b.w.mu.Unlock()
	b.device = false
	clear(b.peers)
}

func (s *sim) comeBack() {
	a := s.some(isDown)
	if a == nil {
		return
	}

	a.host.Up()
	a.disk.refuse(nil)
	switch k := s.rng.IntN(4); {
	case k == 0:
		s.tell("%s: comes back with an empty disk", a.name)
		targets := s.targets()
		s.mayLose(func() {
			a.disk = newDisk()
			a.setNames(nil)
			a.bare()
		})
		a.join(targets...)
	case k == 1 && len(a.copies) > 0:
		c := a.copies[s.rng.IntN(len(a.copies))]
		s.tell("%s: comes back with an old disk", a.name)
		s.mayLose(func() {
			a.disk = c.disk.copy()
			a.setNames(c.names)
		})
		a.join()
	default:
		s.tell("%s: comes back", a.name)
		a.join()
	}
	a.up = true
}

func (a *actor) setNames(names map[string]bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.names = make(map[string]bool)
	for n := range names {
		a.names[n] = true
	}
}

// disturb injects a random network fault, or heals the network.
func (s *sim) disturb() {
	a, b := s.hosts[s.rng.IntN(len(s.hosts))], s.hosts[s.rng.IntN(len(s.hosts))]
	switch s.rng.IntN(7) {
	case 0:
		var left, right []*box
		var names []string
		for _, h := range s.hosts {
			if s.rng.IntN(2) == 0 {
				left, names = append(left, h.box), append(names, h.name)
			} else {
				right = append(right, h.box)
			}
		}
		s.tell("a partition: %v and the others", names)
		s.cut(left, right)
	case 1:
		s.tell("packets from %s to %s are dropped", a.name, b.name)
		s.net.CutOneWay(a.host, b.host)
	case 2:
		s.tell("the link of %s and %s flaps", a.name, b.name)
		for range 2 + s.rng.IntN(6) {
			s.net.Cut(a.host, b.host)
			time.Sleep(time.Duration(s.rng.IntN(2000)) * time.Millisecond)
			s.net.Heal(a.host, b.host)
			time.Sleep(time.Duration(s.rng.IntN(1000)) * time.Millisecond)
		}
	case 3:
		d := time.Duration(s.rng.IntN(15000)) * time.Millisecond
		s.tell("%s is suspended for %v", a.name, d)
		a.host.Pause(d)
		if end := time.Now().Add(d); end.After(s.paused) {
			s.paused = end
		}
	case 4:
		l := simnet.Link{
			Loss:   0.3 * s.rng.Float64(),
			Dup:    0.1 * s.rng.Float64(),
			Delay:  time.Duration(1+s.rng.IntN(50)) * time.Millisecond,
			Jitter: time.Duration(s.rng.IntN(50)) * time.Millisecond,
		}
		s.tell("all links: %.0f %% lost, %.0f %% duplicated, %v latency and up to %v jitter", 100*l.Loss, 100*l.Dup, l.Delay, l.Jitter)
		s.net.SetDefault(l)
	default:
		s.whole()
	}
}

// whole repairs the network.
func (s *sim) whole() {
	s.tell("the network is healed")
	s.net.SetDefault(simnet.Link{Delay: time.Millisecond})
	s.cutAll(s.net.Heal)
}

func (s *sim) cutAll(f func(a, b *simnet.Host)) {
	for i, a := range s.hosts {
		for _, b := range s.hosts[:i] {
			f(a.host, b.host)
		}
	}
}

// move gives a host another address; the host may be running or down.
func (s *sim) move() {
	a := s.some(func(a *actor) bool { return !a.gone })
	if a == nil {
		return
	}

	s.addrs++
	to := netip.AddrFrom4([4]byte{192, 168, 48, s.addrs})
	s.tell("%s: moves from %v to %v", a.name, a.addr, to)
	a.host.RemoveAddr(a.addr)
	a.host.AddAddr(to)
	s.mu.Lock()
	a.addr = to
	s.mu.Unlock()
	if a.up {
		a.mesh.Refresh()
	}
}

// reset makes a host leave the mesh permanently.
func (s *sim) reset() {
	a := s.some(isUp)
	if a == nil || len(s.hosts) < 3 {
		return
	}

	s.tell("%s: is reset", a.name)
	if _, err := a.mesh.Append(oplog.Draft{Kind: oplog.KindDepart}); err != nil {
		s.fail("%s departs: %v", a.name, err)
	}
	_ = a.mesh.AnnounceStop(s.t.Context())
	s.mayLose(func() {
		a.quit()
		a.bare()
		a.up, a.gone = false, true
	})
}
