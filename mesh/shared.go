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
	o     Options
	id    peer.ID
	mesh  secret.MeshID
	nonce uint64 // the boot nonce, which is random for each router start
	log   *slog.Logger
	count counters

	rejected   *rejections
	memberRate *rateLimit // limits each member's datagrams; rejected data is charged to it too

	// mu guards the data of all components from which State is built, because one merge or session changes several
	// components. Fields that have another lock, or need none, say so.
	mu      sync.Mutex
	state   atomic.Pointer[State] // the newest snapshot; nil: something has changed since
	notices notices
	leaving bool // this host has announced its stop
}

func newShared(o Options) *shared {
	var n [8]byte
	// Read never fails: crypto/rand terminates the program instead.
	rand.Read(n[:])
	return &shared{
		o:          o,
		id:         o.Identity.ID(),
		mesh:       o.Secret.MeshID(),
		nonce:      binary.BigEndian.Uint64(n[:]),
		log:        o.Log,
		rejected:   newRejections(),
		memberRate: newRateLimit(datagramBurst, datagramsPerSecond),
		notices:    make(notices),
	}
}

// controlAddr is the address of a host inside the tunnels.
func (s *shared) controlAddr(id peer.ID) netip.Addr {
	return peer.ControlAddr(s.mesh.Control(), id)
}

// endpoints returns this host's own endpoints, without those that others would refuse.
func (s *shared) endpoints() []netip.AddrPort {
	var out []netip.AddrPort
	for _, e := range s.o.Endpoints() {
		e = netip.AddrPortFrom(e.Addr().Unmap(), e.Port())
		if err := checkEndpoint(e, s.mesh); err != nil {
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

// publishLocked makes the next call of State take a new snapshot. The caller calls OnChange after
// it has released mu.
func (s *shared) publishLocked() { s.state.Store(nil) }

// unlock releases mu. If something has changed, the next call of State takes a new snapshot, and
// OnChange is called.
func (s *shared) unlock(changed bool) {
	if changed {
		s.publishLocked()
	}
	s.mu.Unlock()
	if changed {
		s.o.OnChange()
	}
}

// notice sets the operator's notice for a cause, or clears it if text is empty. It reports whether anything changed.
func (s *shared) notice(cause, text string) (news bool) {
	s.mu.Lock()
	if text == "" {
		news = s.notices.clear(cause)
	} else {
		news = s.notices.set(cause, text, time.Now())
	}
	s.unlock(news)
	return news
}
