package copies_test

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"weft/docker"
	"weft/mesh/oplog"
	"weft/peer"
)

// TestModel runs one Compose service with state on two or three real Trackers, through deployments, promotions, power
// cuts, partitions and lost state. The model knows whose data is current, and checks that
//
//   - no name leads to an outdated or empty copy on a host that could have heard of the current one,
//   - the host with the current data is never refused, and its running copy has the name wherever it is reachable,
//   - a labelled replica always starts, and so does a first copy once all data has been deleted, and
//   - one promotion repairs any state.
//
// Some runs exceed the rule's limits, as with a wrong clock. Until the repair, they check only the last of these.
// Mounts, networks and earlier releases have tests of their own. RAPID_CHECKS sets the number of runs.
func TestModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(t, rt)
		rt.Repeat(map[string]func(*rapid.T){
			"up":                 w.on(isWorking, w.up),
			"recreate":           w.on(isWorking, w.recreate),
			"stop":               w.on(isRunning, w.stop),
			"down":               w.on(hasContainer, w.down),
			"down -v":            w.on(hasVolume, w.deleteData),
			"promote":            w.on(isWorking, w.promote),
			"label":              w.on(isWorking, w.relabel),
			"power off":          w.on(isOn, w.powerOff),
			"boot":               w.on(isOff, w.boot),
			"partition":          w.on(isOn, w.partition),
			"lose the state":     w.on(isOn, w.loseStateFile),
			"back up or restore": w.on(isOn, w.backUpOrRestore),
			"reset and join":     w.on(isWorking, w.rejoin),
		})
		w.repair(rapid.SampledFrom(w.hosts).Draw(rt, "repaired host"))
	})
}

// The sources of the service's mount.
const (
	volume    = "shop_data"
	directory = "/srv/shop"
)

// content is what a host's volume holds.
type content int

const (
	nothing  content = iota
	current          // at most one host has it
	outdated         // it was current before a promotion
	stray            // it has begun empty, or outside this mesh
)

type host struct {
	router
	w          *world
	name       string
	clockError time.Duration

	off       bool
	unmounted bool // Docker runs on an empty data directory
	container *docker.ServiceContainer
	namedAt   int // the length of its oplog once that had the container's name
	hasVolume bool
	backup    memoryStore

	data     content
	hasHeard bool // it has had the chance to hear of the latest current copy
}

func (h *host) GoString() string { return h.name }

func (h *host) label() string { return h.container.Labels["weft.copy"] }

func isOn(h *host) bool         { return !h.off }
func isOff(h *host) bool        { return h.off }
func isWorking(h *host) bool    { return !h.off && !h.unmounted }
func hasVolume(h *host) bool    { return isWorking(h) && h.hasVolume }
func hasContainer(h *host) bool { return isWorking(h) && h.container != nil }
func isRunning(h *host) bool    { return hasContainer(h) && h.container.Running }

type world struct {
	outer *testing.T
	t     *rapid.T
	dir   string

	hosts      []*host
	mount      string
	usualLabel string // in the Compose file that all hosts share
	isolated   *host  // nil without a partition
	clock      time.Time
	created    int // how many containers there have been

	// latest has the current data, or had it until that was deleted. It is nil at first.
	latest *host
	// A reckless run may exceed the rule's limits.
	reckless, exceeded bool
}

func newWorld(outer *testing.T, t *rapid.T) *world {
	// Each change of a record is synced to a file, which is much faster in memory.
	dir, err := os.MkdirTemp("/dev/shm", "weft-homes")
	if err != nil {
		dir = outer.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })

	w := &world{
		outer:      outer,
		t:          t,
		dir:        dir,
		mount:      rapid.SampledFrom([]string{volume, volume, directory}).Draw(t, "mount"),
		usualLabel: rapid.SampledFrom([]string{"", "", "", "primary"}).Draw(t, "label"),
		reckless:   rapid.SampledFrom([]bool{false, false, false, true}).Draw(t, "reckless"),
		clock:      time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC),
	}
	for i := range rapid.IntRange(2, 3).Draw(t, "hosts") {
		h := &host{w: w, name: fmt.Sprint("host", i+1), hasHeard: true}
		if w.reckless {
			h.clockError = rapid.SampledFrom([]time.Duration{0, -24 * time.Hour, 24 * time.Hour}).Draw(t, "clock error")
			w.exceeded = w.exceeded || h.clockError != 0
		}
		h.join()
		w.hosts = append(w.hosts, h)
	}

	for _, h := range w.hosts {
		h.startRouter(true)
		h.dockerEvent()
	}
	return w
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// violate fails the run, unless it has exceeded the rule's limits.
func (w *world) violate(format string, args ...any) {
	w.t.Helper()
	if !w.exceeded {
		w.t.Fatalf(format, args...)
	}
}

// mayExceed reports whether an operation beyond the rule's limits is to take place.
func (w *world) mayExceed() bool {
	w.exceeded = w.exceeded || w.reckless
	return w.reckless
}

// on returns an action that applies an operation to a suitable host. The next action may come before the others hear.
func (w *world) on(suits func(*host) bool, operation func(*host)) func(*rapid.T) {
	return func(t *rapid.T) {
		hosts := slices.DeleteFunc(slices.Clone(w.hosts), func(h *host) bool { return !suits(h) })
		if len(hosts) == 0 {
			t.Skip("no host suits")
		}

		operation(rapid.SampledFrom(hosts).Draw(t, "host"))
		w.checkNoWrongName()
		if !rapid.SampledFrom([]bool{false, false, true}).Draw(t, "gossip is late") {
			w.gossip()
		}
	}
}

func (w *world) linked(a, b *host) bool {
	return isOn(a) && isOn(b) && (a == b || (a != w.isolated && b != w.isolated))
}

// gossip lets the hosts that are in contact exchange all oplogs, until nothing changes.
func (w *world) gossip() {
	for rounds, changed := 0, true; changed; rounds++ {
		changed = false
		if rounds > 10 {
			w.t.Fatal("the hosts announce changes without end")
		}
		for _, to := range w.hosts {
			for _, from := range w.hosts {
				if w.linked(from, to) && to.hear(from) {
					changed = true
					to.reconcile()
					w.checkNoWrongName()
				}
			}
		}
	}

	for _, h := range w.hosts {
		if owner := w.latest; owner != nil && owner.data == current && isRunning(owner) {
			if w.linked(h, owner) && !w.resolves(h, owner) {
				w.violate("on %s, the current copy on %s has no name", h.name, owner.name)
			}
		}
	}
}

// hear copies what another host knows, and reports whether any of that was new.
func (h *host) hear(from *host) (isNew bool) {
	for id, log := range from.logs {
		if len(log) > len(h.logs[id]) {
			h.logs[id], isNew = log, true
		}
	}
	if from.hasHeard && !h.hasHeard {
		h.hasHeard, isNew = true, true
	}
	return isNew
}

// resolves reports whether the service's name leads to the copy on owner, for a client on h.
func (w *world) resolves(h, owner *host) bool {
	knowsName := len(h.logs[owner.self.ID]) >= owner.namedAt
	return isRunning(owner) && w.linked(h, owner) && knowsName && !h.withholds(owner)
}

func (w *world) checkNoWrongName() {
	for _, h := range w.hosts {
		for _, owner := range w.hosts {
			if h.hasHeard && w.resolves(h, owner) && owner.data != current && owner.label() != "replica" {
				w.violate("on %s, the name leads to the outdated or empty copy on %s", h.name, owner.name)
			}
		}
	}
}

func (w *world) hasCurrentData() bool { return w.latest != nil && w.latest.data == current }

func (w *world) makeCurrent(h *host) {
	for _, other := range w.hosts {
		other.hasHeard = other == h
		if other.data == current {
			other.data = outdated
		}
	}
	w.latest, h.data = h, current
}

// allInContact reports whether all hosts are on and connected, and then lets them hear each other.
func (w *world) allInContact() bool {
	if w.isolated != nil || slices.ContainsFunc(w.hosts, isOff) {
		return false
	}
	w.gossip()
	return true
}

// up runs `docker compose up`, which keeps an existing container.
func (w *world) up(h *host) {
	if h.container == nil {
		h.create(w.usualLabel)
	}
	w.start(h)
}

func (w *world) recreate(h *host) {
	h.create(w.usualLabel)
	w.start(h)
}

func (w *world) start(h *host) {
	// A directory keeps the home even without data.
	isFree := w.mount == volume && !slices.ContainsFunc(w.hosts, func(h *host) bool { return h.data != nothing }) &&
		w.allInContact() && (w.latest == nil || w.latest.container == nil)
	if err := h.checkStart(); err != nil {
		if h.data == current || h.label() == "replica" || isFree {
			w.violate("%s is locked out: %v", h.name, err)
		}
		return
	}

	if h.container.New && h.hasHeard && w.hasCurrentData() && h.data == nothing && h.label() != "replica" {
		// Published ports reach even a copy without a name.
		w.violate("%s has started an empty copy", h.name)
	}
	h.container.New, h.container.Running = false, true
	if h.data == nothing {
		h.data = stray
	}
	h.dockerEvent()
	h.namedAt = len(h.logs[h.self.ID])
	w.adopt(h)
}

// adopt makes a new copy the current one if there is none, and if its host regards it as the home.
func (w *world) adopt(h *host) {
	hasRun := h.container != nil && !h.container.New
	if w.hasCurrentData() || h.data != stray || !hasRun || h.label() == "replica" || h.withholds(h) {
		return
	}
	// The current data was deleted while this host was apart.
	w.exceeded = w.exceeded || !h.hasHeard
	w.makeCurrent(h)
}

func (w *world) stop(h *host) {
	h.container.Running = false
	h.dockerEvent()
}

func (w *world) down(h *host) {
	h.container = nil
	h.dockerEvent()
}

// deleteData runs `docker compose down -v`. The latest home must have heard of the outdated copies, so that it keeps
// superseding them. A stray copy that has not yielded yet would rightly become the home.
func (w *world) deleteData(h *host) {
	mayRevive := func(other *host) bool {
		isUnheard := len(h.logs[other.self.ID]) < len(other.logs[other.self.ID])
		return isUnheard || (other.data == stray && !other.hasHeard)
	}
	if h == w.latest && slices.ContainsFunc(w.hosts, mayRevive) && !w.mayExceed() {
		return
	}
	h.data, h.hasVolume = nothing, false
	w.down(h)
}

// promote follows the guides to a failover and a move, except that the copy may stay stopped for now.
func (w *world) promote(h *host) {
	if h.container == nil || h.label() == "replica" {
		h.create(w.usualLabel)
	}
	w.makeCurrent(h)
	h.forcePromotion()
	if rapid.Bool().Draw(w.t, "start") {
		w.start(h)
	}
}

// relabel recreates a copy with another label. The label primary wins on a host that has not heard of the home, and the
// label replica gives the home up.
func (w *world) relabel(h *host) {
	label := rapid.SampledFrom([]string{"replica", "primary"}).Draw(w.t, "label")
	isRisky := (label == "replica" && h == w.latest) || (label == "primary" && !h.hasHeard)
	if isRisky && !w.mayExceed() {
		return
	}

	h.create(label)
	w.start(h)
	if label == "replica" {
		// The user vouches for a replica's data, however old it is.
		h.data = stray
	} else if h.container.New && w.usualLabel != label {
		// A later start could come at a time when the host has not heard.
		h.create(w.usualLabel)
	}
}

func (w *world) powerOff(h *host) { h.off = true }

// boot starts the router, and then Docker, which restarts the container without asking.
func (w *world) boot(h *host) {
	h.off = false
	h.unmounted = rapid.SampledFrom([]bool{false, false, false, true}).Draw(w.t, "empty data directory")
	h.startRouter(false)
	w.checkNoWrongName()
	if rapid.Bool().Draw(w.t, "gossip before Docker responds") {
		w.gossip()
	}
	h.dockerEvent()
}

// partition isolates a host, or ends its isolation.
func (w *world) partition(h *host) {
	if w.isolated == h {
		h = nil
	}
	w.isolated = h
}

// loseStateFile keeps only the other files of the state directory. The host's own oplog stays too, because it would get
// that back from any peer.
func (w *world) loseStateFile(h *host) {
	w.replaceStateFile(h, memoryStore{})
}

func (w *world) backUpOrRestore(h *host) {
	if h.backup == nil {
		h.backup = maps.Clone(h.file)
		return
	}
	w.replaceStateFile(h, h.backup)
	h.backup = nil
}

func (w *world) replaceStateFile(h *host, file memoryStore) {
	// A home without data would forget the copies that it supersedes. Any home would forget that an earlier claim has
	// ended, and yield to it if a host that has missed the end tells it first.
	isBehind := func(other *host) bool {
		return slices.ContainsFunc(w.hosts, func(author *host) bool {
			return author != h && len(other.logs[author.self.ID]) < len(h.logs[author.self.ID])
		})
	}
	mayYield := h.data != current || slices.ContainsFunc(w.hosts, isBehind)
	if h == w.latest && mayYield && !w.mayExceed() {
		return
	}

	h.file, h.hasHeard = file, h == w.latest || w.latest == nil
	h.logs = map[peer.ID][]oplog.Entry{h.self.ID: h.logs[h.self.ID]}
	h.startRouter(false)
	h.dockerEvent()
}

// rejoin runs `weft reset`, which gives up the home, and joins again with the old container and volume.
func (w *world) rejoin(h *host) {
	if !w.allInContact() {
		return
	}

	h.join()
	h.backup = nil
	if h.data != nothing {
		h.data = stray
	}
	for _, other := range w.hosts {
		h.hear(other)
		if other != h {
			other.reconcile()
		}
	}
	h.startRouter(true)
	h.dockerEvent()
	h.namedAt = len(h.logs[h.self.ID])
	w.adopt(h)
}

// repair brings all hosts into contact, and promotes one. From then on, only that one may answer.
func (w *world) repair(h *host) {
	w.isolated = nil
	for _, each := range w.hosts {
		each.off, each.unmounted = false, false
	}
	for _, each := range w.hosts {
		each.startRouter(false)
		each.dockerEvent()
	}
	w.gossip()

	if h.container == nil || h.label() == "replica" {
		h.create(w.usualLabel)
	}
	w.makeCurrent(h)
	w.exceeded = false
	h.forcePromotion()
	w.start(h)
	w.gossip()

	// The repair must last through a deployment on every host.
	for _, each := range w.hosts {
		w.recreate(each)
		w.gossip()
	}
}
