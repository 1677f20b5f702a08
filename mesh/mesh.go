package mesh

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"weft/internal/limit"
	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/mesh/session"
	"weft/peer"
)

// Mesh manages this host's membership and its replica of every host's oplog. Its components are listed in
// dependency order.
type Mesh struct {
	*shared
	disk         *diskQueue
	members      *members
	logs         *logs
	outbox       *outbox
	writer       *writer
	gossip       *gossip
	liveness     *livenessWatch
	sessions     *sessions
	syncer       *syncer
	joins        *joins
	dialler      *dialler
	calls        *calls
	bootstrapper *bootstrapper
	keyrings     *keyrings

	invitations *invitations

	server *server
	ready  chan struct{} // closed when Run serves
}

// New validates the options and loads the stored state, including this host's previous oplog, which State
// then reflects. It opens no sockets and starts no goroutines.
func New(opts Options) (*Mesh, error) {
	if err := opts.check(); err != nil {
		return nil, fmt.Errorf("initialize mesh: %w", err)
	}

	m := assemble(newShared(opts))
	if err := m.loadState(); err != nil {
		return nil, fmt.Errorf("initialize mesh: %w", err)
	}

	const replace = true
	if err := m.dialler.setTargets(opts.Targets, replace); err != nil {
		return nil, fmt.Errorf("initialize mesh: %w", err)
	}

	// The launch peer list must be normalized like the targets, because its entries are looked up among them.
	var err error
	m.bootstrapper.namedAddrs, err = m.dialler.parseTargets(opts.BootstrapPeers)
	if err != nil {
		return nil, fmt.Errorf("initialize mesh: %w", err)
	}
	return m, nil
}

// assemble creates the components of a Mesh and wires them together.
func assemble(s *shared) *Mesh {
	m := &Mesh{shared: s, ready: make(chan struct{})}
	m.assembleState()
	m.assembleGossip()
	m.assembleSessions()
	return m
}

// newSignal returns a channel for wait.Signal, which holds one pending wake-up.
func newSignal() chan struct{} { return make(chan struct{}, 1) }

// assembleState creates the components that hold membership and the oplogs.
func (m *Mesh) assembleState() {
	s := m.shared
	m.disk = &diskQueue{shared: s, wake: newSignal(), dirty: make(map[diskKey]dirtyValue)}
	m.members = &members{
		shared:         s,
		disk:           m.disk,
		genesis:        s.opts.Genesis,
		genesisLearned: newSignal(),
		checkLiveness:  newSignal(),
		newSecret:      newSignal(),
		hosts:          make(map[peer.ID]*host),
		gossipNodes:    make(map[string]node),
	}

	replica := oplog.New(s.id)
	m.logs = &logs{
		shared:        s,
		members:       m.members,
		disk:          m.disk,
		replica:       replica,
		own:           oplog.NewOwnLog(replica),
		epochRequests: newSignal(),
	}

	// members cannot refer to logs, which depends on it, so it gets the functions that it needs.
	m.members.addLog = m.logs.addHostLocked
	m.members.hasRoom = m.logs.replica.HasRoom
	m.members.hasDeparted = m.logs.replica.HasDeparted

	m.outbox = &outbox{counters: &s.counters, wake: newSignal()}
	// The writer adds the remaining fields when it opens an epoch.
	initial := Record{
		Identity:  s.opts.Identity.Public(),
		WireGuard: s.opts.Identity.WireGuardPublic(),
		Join:      s.opts.Identity.JoinPublic(),
		BootNonce: s.bootNonce,
		Nickname:  s.opts.Nickname,
	}
	m.writer = &writer{
		shared:         s,
		members:        m.members,
		own:            m.logs.own,
		outbox:         m.outbox,
		epochRequests:  m.logs.epochRequests,
		recordRequests: newSignal(),
		rec:            initial, // State shows this unsigned record until the first epoch is opened
	}
}

// assembleGossip creates the components for gossip and failure detection.
func (m *Mesh) assembleGossip() {
	s := m.shared
	m.gossip = &gossip{
		shared:     s,
		members:    m.members,
		writer:     m.writer,
		outbox:     m.outbox,
		onDatagram: m.handleDatagram,
		startedAt:  time.Now(),
		inbox:      make(chan datagram, inboxLen),
		// One member may fill an eighth of the inbox.
		inboxShare:     limit.NewConns(inboxLen, inboxLen/8),
		memberlistRate: newRateLimit(datagramBurst, datagramsPerSecond),
	}

	m.liveness = &livenessWatch{
		shared:      s,
		members:     m.members,
		logs:        m.logs,
		gossip:      m.gossip,
		wakeDialler: newSignal(),
	}
}

// assembleSessions creates the components that open or serve sessions.
func (m *Mesh) assembleSessions() {
	s := m.shared
	m.sessions = &sessions{
		shared:         s,
		members:        m.members,
		writer:         m.writer,
		disk:           m.disk,
		conns:          newConnTracker(),
		cloneCheckRate: newRateLimit(cloneCheckBurst, cloneChecksPerSecond),
	}
	m.syncer = &syncer{
		shared:       s,
		members:      m.members,
		logs:         m.logs,
		disk:         m.disk,
		gossip:       m.gossip,
		sessions:     m.sessions,
		schedule:     newSchedule(s.id),
		mismatches:   make(chan rootMismatch, 16),
		nextRepairAt: make(map[peer.ID]time.Time),
	}

	m.joins = &joins{
		shared:   s,
		members:  m.members,
		sessions: m.sessions,
		syncer:   m.syncer,
		gossip:   m.gossip,
		outbox:   m.outbox,
	}
	m.dialler = &dialler{
		shared:   s,
		members:  m.members,
		logs:     m.logs,
		schedule: m.syncer.schedule,
		joins:    m.joins,
		gossip:   m.gossip,
		// The failure detector wakes the dialler when it loses a host.
		wake:    m.liveness.wakeDialler,
		targets: make(map[string]*target),
	}

	m.calls = &calls{shared: s, members: m.members, sessions: m.sessions}
	m.bootstrapper = &bootstrapper{
		shared:        s,
		members:       m.members,
		dialler:       m.dialler,
		calls:         m.calls,
		epochRequests: m.logs.epochRequests,
	}
	m.keyrings = &keyrings{
		shared:         s,
		members:        m.members,
		disk:           m.disk,
		sessions:       m.sessions,
		syncer:         m.syncer,
		calls:          m.calls,
		recordRequests: m.writer.recordRequests,
	}

	// The mesh answers these RPCs itself, and passes all others to Options.Handle.
	m.calls.builtins = map[string]func(*link, []byte) ([]byte, error){
		callCreator: m.bootstrapper.serveCreatorCall,
		callKeyring: m.keyrings.serveKeyringCall,
	}

	m.invitations = &invitations{shared: s, members: m.members, byID: make(map[session.Invitation]*invitation)}
	m.server = newServer(m)
}

// State returns the current snapshot, building it on demand.
func (m *Mesh) State() *State {
	if s := m.cachedState.Load(); s != nil {
		return s
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	// Another caller may have built it while this one waited for the lock.
	if s := m.cachedState.Load(); s != nil {
		return s
	}

	s := m.snapshotLocked()
	m.cachedState.Store(s)
	return s
}

// ClearMembership removes the Genesis, the secret and the invitations from a store, for a host that is not a member of
// that mesh. An invitation that remained would be redeemed for a token of the host's next mesh.
func ClearMembership(s Store) error {
	meta, err := s.Load(bucketMesh)
	keys := []string{keyGenesis, keyKeyring}
	for key := range meta {
		if strings.HasPrefix(key, keyInvitation) {
			keys = append(keys, key)
		}
	}

	if err == nil {
		err = s.Apply(bucketMesh, nil, keys)
	}
	// The keyring has a second copy in a bucket of its own.
	if err == nil {
		err = s.Apply(bucketKeyring, nil, []string{keyKeyring})
	}
	if err != nil {
		return fmt.Errorf("forget the mesh: %w", err)
	}
	return nil
}

// Refresh signals that the endpoints may have changed or that peers should be dialled now, for example
// because an interface came up. It does not block.
func (m *Mesh) Refresh() {
	wait.Signal(m.writer.recordRequests)
	wait.Signal(m.dialler.wake)
}

// Ready returns a channel that is closed once the ports are open.
func (m *Mesh) Ready() <-chan struct{} { return m.ready }

// Run participates in the mesh until ctx is cancelled, and returns once its goroutines have exited. It does
// not announce the shutdown: see AnnounceStop. An error means that startup failed, for example because a port is in
// use.
func (m *Mesh) Run(ctx context.Context) error {
	// Each start opens a new epoch of this host's oplog. That also signs the record, which sessions and gossip need.
	if err := m.writer.openEpoch(); err != nil {
		return fmt.Errorf("run mesh: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	// This precedes the listeners, because it writes without the lock what calls will read.
	m.bootstrapper.checkCanCreate()
	listeners, err := m.server.listen(ctx)
	if err != nil {
		return fmt.Errorf("run mesh: %w", err)
	}
	for _, ln := range listeners {
		wg.Go(func() { m.server.run(ctx, ln) })
	}

	if err := m.gossip.start(ctx); err != nil {
		return fmt.Errorf("run mesh: %w", err)
	}
	defer m.gossip.stop()
	close(m.ready)

	for _, task := range []func(context.Context){
		m.gossip.readInbox, m.gossip.sendLoop, m.liveness.run, m.dialler.run,
		m.syncer.syncLoop, m.disk.run, m.bootstrapper.run, m.keyrings.run,
		func(ctx context.Context) {
			m.writer.run(ctx, m.sessions.conns.closeFromLostAddrs, m.gossip.advertiseRecord)
		},
	} {
		wg.Go(func() { task(ctx) })
	}
	<-ctx.Done()
	return nil
}

// errNotRunning is returned by functions that need gossip while Run is not running.
var errNotRunning = errors.New("the mesh is not running")
