package mesh

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
)

var (
	idleSecret  = secret.New()
	idleGenesis = Genesis{Creator: peer.ID{1}, Nonce: 7}

	publicAddr  = netip.MustParseAddrPort("192.0.2.1:6783")
	otherAddr   = netip.MustParseAddrPort("192.0.2.2:6783")
	privateAddr = netip.MustParseAddrPort("10.0.0.1:6783")

	errNoListener = &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
)

// inVirtualTime runs a test whose clock stands still unless it sleeps.
func inVirtualTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	noRace(t)
	synctest.Test(t, test)
}

// idleMesh is a Mesh that is not running, so that a test can take one step at a time and see all its effects.
type idleMesh struct {
	*Mesh
	t      *testing.T
	store  *disk
	output logBuffer

	changes, evictions, addressChanges atomic.Int32 // calls of OnChange, OnEvict and OnAddresses
}

// newIdleMesh returns a host that has opened an epoch. It has no sockets, and all its dials are refused.
func newIdleMesh(t *testing.T, edit ...func(*Options)) *idleMesh {
	t.Helper()
	m := &idleMesh{t: t, store: newDisk()}
	opts := idleOptions(t)
	opts.Secret, opts.Nickname, opts.Discovery, opts.Store = idleSecret, "self", true, m.store
	opts.Network = dialFunc(func(netip.AddrPort) (net.Conn, error) { return nil, errNoListener })
	opts.Log = slog.New(slog.NewTextHandler(&m.output, &slog.HandlerOptions{Level: slog.LevelDebug}))
	opts.OnChange = func() { m.changes.Add(1) }
	opts.OnEvict = func() { m.evictions.Add(1) }
	opts.OnAddresses = func() { m.addressChanges.Add(1) }
	for _, f := range edit {
		f(&opts)
	}

	m.Mesh = mustNew(t, opts)
	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	signalled(m.writer.recordRequests)
	return m
}

func inMesh(o *Options) { o.Genesis = idleGenesis }

// restarted returns the host as it starts again from its disk.
func (m *idleMesh) restarted() *idleMesh {
	m.t.Helper()
	m.disk.flush()
	return newIdleMesh(m.t, func(o *Options) { o.Identity, o.Store = m.opts.Identity, m.store.copy() })
}

// acquaintance is another host of which an idleMesh has a record.
type acquaintance struct {
	*host
	id       peer.ID
	identity *peer.Identity
}

// meet gives m the first record of a new host.
func (m *idleMesh) meet(nickname string, edit ...func(*Record)) acquaintance {
	m.t.Helper()
	identity := newIdentity(m.t)
	rec := Record{BootNonce: 1, Epoch: 1, ProtoMin: 1, ProtoMax: 1, Nickname: nickname, Endpoints: []netip.AddrPort{publicAddr}}
	m.learn(identity, rec, edit...)
	signalled(m.members.checkLiveness)
	return acquaintance{m.members.hosts[identity.ID()], identity.ID(), identity}
}

// learn gives m the record that follows rec, and reports whether it was stored.
func (m *idleMesh) learn(identity *peer.Identity, rec Record, edit ...func(*Record)) bool {
	m.t.Helper()
	rec.Serial++
	for _, f := range edit {
		f(&rec)
	}
	raw, err := SignRecord(identity, idleSecret, rec)
	if err != nil {
		m.t.Fatal(err)
	}
	rec, _ = ParseRecord(raw)
	m.invalidateStateLocked()
	return m.members.storeRecordLocked(rec, raw, firstHand)
}

func stopping(r *Record) { r.Ext = []wire.TLV{{Type: extLeft}} }

// showing makes a record prove that its host holds the secret of a keyring.
func showing(k secret.Keyring, identity *peer.Identity) func(*Record) {
	return func(r *Record) {
		r.SecretEpoch, r.Ext = k.Number, []wire.TLV{{Type: extSecretProof, Value: k.Proof(identity.Public())}}
	}
}

// exclude gives m a keyring that has evicted some hosts, without acting on it.
func (m *idleMesh) exclude(ids ...peer.ID) {
	m.members.keyring = m.members.keyring.Replace(append(m.members.otherMembersLocked(), m.id), ids)
}

// renews reports whether State takes a new snapshot after a step.
func (m *idleMesh) renews(step func()) bool {
	before := m.State()
	step()
	return m.State() != before
}

// announces reports whether a step both renews State and calls OnChange.
func (m *idleMesh) announces(step func()) bool {
	before := m.changes.Load()
	return m.renews(step) && m.changes.Load() > before
}

func (m *idleMesh) noticeCodes() (codes []NoticeCode) {
	for _, n := range m.State().Notices {
		codes = append(codes, n.Code)
	}
	return codes
}

// signalled takes a pending wake-up, and reports whether there was one.
func signalled(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// logBuffer collects the log of a host.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (l *logBuffer) count(part string) int { return strings.Count(l.String(), part) }

// dialFunc is a SocketFactory that only dials, and resolves only IP addresses.
type dialFunc func(netip.AddrPort) (net.Conn, error)

func (f dialFunc) Dial(_ context.Context, to netip.AddrPort) (net.Conn, error) { return f(to) }

func (dialFunc) Listen(context.Context, netip.AddrPort) (net.Listener, error) {
	return nil, syscall.EACCES
}

func (dialFunc) ListenPacket(context.Context, netip.AddrPort) (net.PacketConn, error) {
	return nil, syscall.EACCES
}

func (dialFunc) Resolve(_ context.Context, host string) ([]netip.Addr, error) {
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return nil, &net.DNSError{Err: "no such host", Name: host}
	}
	return []netip.Addr{addr}, nil
}

// errorHas reports whether err has a part in its text. The empty part stands for no error.
func errorHas(err error, part string) bool {
	if err == nil || part == "" {
		return err == nil && part == ""
	}
	return strings.Contains(err.Error(), part)
}

func failureOf[T any](_ T, err error) error { return err }
