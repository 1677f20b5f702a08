package mesh

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"weft/internal/wait"
)

// Mesh manages this host's membership and its replica of every host's oplog. Its components are listed in
// dependency order.
type Mesh struct {
	*shared
	stateParts
	gossipParts
	sessionParts

	ready chan struct{} // closed when Run serves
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
