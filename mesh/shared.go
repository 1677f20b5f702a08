package mesh

import (
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"weft/mesh/secret"
	"weft/peer"
)

// shared holds what all components of a Mesh use: identity, options, notices, counters and the lock.
type shared struct {
	opts      Options
	id        peer.ID
	meshID    secret.MeshID
	bootNonce uint64 // the boot nonce, which is random for each router start
	log       *slog.Logger
	counters  counters

	rejections *rejections
	memberRate *rateLimit // limits each member's datagrams; rejected data is charged to it too

	// mu guards the data of all components from which State is built, because one merge or session changes several
	// components. Fields that have another lock, or need none, say so.
	mu          sync.Mutex
	cachedState atomic.Pointer[State] // the newest snapshot; nil: something has changed since
	notices     notices
	leaving     bool // this host has announced its stop
}

func newShared(opts Options) *shared {
	var n [8]byte
	// Read never fails: crypto/rand terminates the program instead.
	rand.Read(n[:])
	return &shared{
		opts:       opts,
		id:         opts.Identity.ID(),
		meshID:     opts.Secret.MeshID(),
		bootNonce:  binary.BigEndian.Uint64(n[:]),
		log:        opts.Log,
		rejections: newRejections(),
		memberRate: newRateLimit(datagramBurst, datagramsPerSecond),
		notices:    make(notices),
	}
}

// controlAddr is the address of a host inside the tunnels.
func (s *shared) controlAddr(id peer.ID) netip.Addr {
	return peer.ControlAddr(s.meshID.Control(), id)
}

// ownEndpoints returns this host's own endpoints, without those that others would refuse.
func (s *shared) ownEndpoints() []netip.AddrPort {
	var out []netip.AddrPort
	for _, e := range s.opts.Endpoints() {
		e = netip.AddrPortFrom(e.Addr().Unmap(), e.Port())
		if err := checkEndpoint(e, s.meshID); err != nil {
			s.log.Debug("skipping an unusable local endpoint", "err", err)
			continue
		}
		if !slices.Contains(out, e) && len(out) < maxEndpoints {
			out = append(out, e)
		}
	}
	return out
}

func (s *shared) isLeaving() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leaving
}

// invalidateStateLocked makes the next call of State take a new snapshot. It does not call OnChange, which must run
// without mu.
func (s *shared) invalidateStateLocked() { s.cachedState.Store(nil) }

// unlockAndNotify releases mu after a change, and calls OnChange. The next call of State takes a new snapshot.
func (s *shared) unlockAndNotify() {
	s.invalidateStateLocked()
	s.mu.Unlock()
	s.opts.OnChange()
}

// unlockAndNotifyIf is unlockAndNotify if something has changed, and otherwise only releases mu.
func (s *shared) unlockAndNotifyIf(changed bool) {
	if changed {
		s.unlockAndNotify()
	} else {
		s.mu.Unlock()
	}
}

// setNotice sets the operator's notice for a cause.
func (s *shared) setNotice(cause, text string) {
	s.mu.Lock()
	s.unlockAndNotifyIf(s.notices.set(cause, text, time.Now()))
}

// clearNotice removes the operator's notice for a cause.
func (s *shared) clearNotice(cause string) {
	s.mu.Lock()
	s.unlockAndNotifyIf(s.notices.clear(cause))
}
