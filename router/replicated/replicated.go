// Package replicated replicates a feature's state through the oplogs, as one set of values per host.
//
// A feature describes its entries with a [Kind] and calls [Register] with a function that returns this
// host's desired values. The router then publishes every change, writes the values into the snapshot
// that opens an epoch, and validates the entries of other hosts. [Set.All] returns the values of all hosts.
//
// The package starts no goroutine. The router publishes at the start of each reconciliation, and an entry
// from another host triggers one. DNS records must not wait for that, so package names has its own loop,
// built from [Cursor] and [Kind.Drafts].
//
// A new kind needs a number in package oplog, which must also list it as optional: otherwise snapshots
// keep its deleted values. Its payloads begin with a version and the [payload.Op], by which package oplog recognizes a
// deletion. Older hosts store and forward kinds that they do not know.
package replicated

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// Kind describes oplog entries that each set or delete one value.
type Kind[T comparable] struct {
	ID     oplog.Kind
	Name   string // for error messages, such as "Docker networks"
	Encode func(payload.Op, T) ([]byte, error)
	// Parse decodes and validates a payload. It returns payload.ErrNewer for an unknown version.
	Parse   func([]byte) (payload.Op, T, error)
	Compare func(a, b T) int
}

// Drafts returns the entries that turn the published values into the desired ones: the deletions, then the
// additions, each sorted. A value that cannot be encoded is skipped and reported.
func (k Kind[T]) Drafts(published, desired map[T]bool) ([]oplog.Draft, error) {
	var drafts []oplog.Draft
	var errs []error
	// appendMissing adds an entry for each value of from that is not in except.
	appendMissing := func(op payload.Op, from, except map[T]bool) {
		var missing []T
		for v := range from {
			if !except[v] {
				missing = append(missing, v)
			}
		}
		slices.SortFunc(missing, k.Compare)

		for _, v := range missing {
			b, err := k.Encode(op, v)
			if err != nil {
				errs = append(errs, err)
				continue
			}
			drafts = append(drafts, oplog.Draft{Kind: k.ID, Payload: b})
		}
	}

	appendMissing(payload.Delete, published, desired)
	appendMissing(payload.Set, desired, published)
	return drafts, errors.Join(errs...)
}

// Log is the part of [mesh.Mesh] that publishing needs.
type Log interface {
	State() *mesh.State
	Append(...oplog.Draft) ([]oplog.Entry, error)
}

// Registry holds the registered kinds. The zero value is empty and ready to use.
type Registry struct {
	publishMu sync.Mutex // each Publish must see what the previous one appended
	sets      []anySet
}

// anySet is a Set of any value type.
type anySet interface {
	publish(log Log, unchanged []oplog.Kind) error
	snapshotDrafts() []oplog.Draft
	desiredCount() int
	checkEntry(oplog.Kind, []byte) error
}

// Register adds a kind. desired returns the values that this host should publish. Call Register before
// any method of r.
func Register[T comparable](r *Registry, kind Kind[T], desired func() []T) *Set[T] {
	s := &Set[T]{kind: kind, desiredValues: desired, byHost: map[peer.ID]*hostValues[T]{}}
	r.sets = append(r.sets, s)
	return s
}

// Publish brings this host's oplog up to date, in the order of registration. It skips the kinds whose values the
// caller knows to be unchanged. An error in one kind does not stop the others, and the next call retries.
func (r *Registry) Publish(log Log, unchanged ...oplog.Kind) error {
	r.publishMu.Lock()
	defer r.publishMu.Unlock()

	var errs []error
	for _, s := range r.sets {
		errs = append(errs, s.publish(log, unchanged))
	}
	return errors.Join(errs...)
}

// FullState returns the snapshot entries for the values that were desired at the last Publish. It takes no lock
// and calls no feature, so the mesh may call it at any time.
func (r *Registry) FullState() (drafts []oplog.Draft) {
	for _, s := range r.sets {
		drafts = append(drafts, s.snapshotDrafts()...)
	}
	return drafts
}

// Len returns the number of values that were desired at the last Publish. It takes no lock.
func (r *Registry) Len() (n int) {
	for _, s := range r.sets {
		n += s.desiredCount()
	}
	return n
}

// Check returns the error from parsing an entry of a registered kind, and nil for any other kind.
func (r *Registry) Check(kind oplog.Kind, body []byte) error {
	for _, s := range r.sets {
		if err := s.checkEntry(kind, body); err != nil {
			return err
		}
	}
	return nil
}

// Set follows the values of one kind on all hosts. It is safe for concurrent use.
type Set[T comparable] struct {
	kind          Kind[T]
	desiredValues func() []T
	lastDesired   atomic.Pointer[map[T]bool] // the last result of desiredValues

	mu          sync.Mutex // guards the fields below
	byHost      map[peer.ID]*hostValues[T]
	cachedState *mesh.State     // of the last call of All
	cachedAll   map[peer.ID][]T // its result
}

// hostValues is the state that one host's oplog describes.
type hostValues[T comparable] struct {
	cursor Cursor
	values map[T]bool
	sorted []T // values; nil if they have changed since All
}

// All returns the sorted values of each host that has any. The caller must not modify them. All parses only entries
// that are new since the last call. The caller decides whether hosts that were reset or evicted count.
func (s *Set[T]) All(st *mesh.State) map[peer.ID][]T {
	s.mu.Lock()
	defer s.mu.Unlock()

	// States are immutable, so the same pointer yields the same result.
	if st == s.cachedState {
		return s.cachedAll
	}

	s.cachedState, s.cachedAll = st, make(map[peer.ID][]T, len(s.cachedAll))
	for id, log := range st.Logs {
		if h := s.readLocked(id, log); len(h.values) > 0 {
			// Sort a host's values again only if they have changed.
			if h.sorted == nil {
				h.sorted = slices.Clip(slices.SortedFunc(maps.Keys(h.values), s.kind.Compare))
			}
			s.cachedAll[id] = h.sorted
		}
	}

	// Drop what was read of the oplogs that are gone.
	if len(s.byHost) > len(st.Logs) {
		maps.DeleteFunc(s.byHost, func(id peer.ID, _ *hostValues[T]) bool { return st.Logs[id] == nil })
	}
	return s.cachedAll
}

// readLocked applies the new entries of a host's oplog and returns its values.
func (s *Set[T]) readLocked(id peer.ID, log []oplog.Entry) *hostValues[T] {
	host := s.byHost[id]
	if host == nil {
		host = new(hostValues[T])
		s.byHost[id] = host
	}

	// A new epoch replaces the whole oplog, and so all values read from it.
	entries, restarted := host.cursor.Advance(log)
	if restarted {
		host.values, host.sorted = map[T]bool{}, nil
	}
	for _, e := range entries {
		if e.Kind != s.kind.ID {
			continue
		}
		host.sorted = nil
		switch op, v, err := s.kind.Parse(e.Payload); {
		case err != nil: // a newer version, or malformed and already reported by Check
		case op == payload.Set:
			host.values[v] = true
		default:
			delete(host.values, v)
		}
	}
	return host
}

// publish appends the entries that turn this host's published values into the desired ones.
func (s *Set[T]) publish(log Log, unchanged []oplog.Kind) error {
	if slices.Contains(unchanged, s.kind.ID) {
		return nil
	}

	values := s.desiredValues()
	desired := make(map[T]bool, len(values))
	for _, v := range values {
		desired[v] = true
	}
	s.lastDesired.Store(&desired)

	// This host's own oplog is the record of what is published, so the next call repeats a failed append.
	st := log.State()
	s.mu.Lock()
	drafts, err := s.kind.Drafts(s.readLocked(st.Self, st.Logs[st.Self]).values, desired)
	s.mu.Unlock()

	// A value that cannot be encoded does not hold up the others.
	if len(drafts) > 0 {
		_, appendErr := log.Append(drafts...)
		err = errors.Join(err, appendErr)
	}
	if err != nil {
		return fmt.Errorf("announce %s: %w", s.kind.Name, err)
	}
	return nil
}

func (s *Set[T]) snapshotDrafts() []oplog.Draft {
	desired := s.lastDesired.Load()
	if desired == nil {
		return nil
	}
	drafts, _ := s.kind.Drafts(nil, *desired) // publish has reported the error
	return drafts
}

func (s *Set[T]) desiredCount() int {
	if desired := s.lastDesired.Load(); desired != nil {
		return len(*desired)
	}
	return 0
}

func (s *Set[T]) checkEntry(kind oplog.Kind, body []byte) error {
	if kind != s.kind.ID {
		return nil
	}
	_, _, err := s.kind.Parse(body)
	return err
}
