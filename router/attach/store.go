package attach

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"weft/api"
	"weft/router/statefile"
)

const (
	bucketAttach = "attach" // attachments in the state file
	bucketRouter = "router"
	keyBridge    = "bridge" // the last known address of Docker's bridge
)

// store holds the attachments and the Docker networks of this host, in memory and in the state file.
//
// Attachments are immutable: to change one, clone it and put the clone. Methods whose names end in
// Locked require mu, so that callers can combine them with address space calls in one atomic step.
type store struct {
	file  *statefile.File
	files reservationFiles
	kept  *keptRules // guarded by mu

	// mu guards the fields below, and is held while attachments are written to disk. It also guards
	// state elsewhere that changes together with them. It is locked after a key in Containers.ops,
	// and before the lock of the address space.
	mu        sync.Mutex
	attached  map[string]*attachment   // by key
	networks  map[string]networkRecord // by Docker network ID
	bridge    netip.Addr               // address of Docker's default bridge; invalid if there is none
	unadopted error                    // why the attachments may differ from running containers; see adopt
}

// openStore loads the store from the state file.
func openStore(file *statefile.File, files reservationFiles) (_ *store, err error) {
	s := &store{file: file, files: files}
	if s.kept, err = openKeptRules(file.Dir(), files.log); err != nil {
		return nil, err
	}
	if s.bridge, err = loadBridge(file.Load); err != nil {
		return nil, err
	}
	if s.networks, err = loadNetworks(file.Load); err != nil {
		return nil, err
	}
	if s.attached, err = loadAttachments(file.Load); err != nil {
		return nil, err
	}
	for _, a := range s.attached {
		a.Access = s.kept.newest(a)
	}
	return s, nil
}

// get returns the attachment with the given key, or nil.
func (s *store) get(key string) *attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attached[key]
}

// all returns all attachments, in no particular order.
func (s *store) all() []*attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.attached))
}

// snapshot returns all attachments by key.
func (s *store) snapshot() map[string]*attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.attached)
}

// owner returns the attachment that has addr, or nil.
func (s *store) owner(addr netip.Addr) *attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ownerLocked(addr)
}

func (s *store) ownerLocked(addr netip.Addr) *attachment {
	for _, a := range s.attached {
		if hasAddr(a.Addrs, addr) {
			return a
		}
	}
	return nil
}

// keyOfEndpoint returns the key of the container that has a Docker endpoint, or "".
func (s *store) keyOfEndpoint(id string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	key, _ := s.findEndpointLocked(id)
	return key
}

func (s *store) findEndpointLocked(id string) (key string, _ endpoint) {
	for key, a := range s.attached {
		if i := slices.IndexFunc(a.Networks, func(e endpoint) bool { return e.ID == id }); i >= 0 {
			return key, a.Networks[i]
		}
	}
	return "", endpoint{}
}

// network returns the Docker network with the given ID, or the zero value.
func (s *store) network(id string) networkRecord {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.networks[id]
}

// allNetworks returns a copy of the known Docker networks, by ID.
func (s *store) allNetworks() map[string]networkRecord {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.networks)
}

// put stores an attachment. See putLocked.
func (s *store) put(a *attachment) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.putLocked(a)
}

// putCopy is put for a copy that was made before mu was last unlocked. The container must be locked.
func (s *store) putCopy(a *attachment) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropTakenLocked(a)
	return s.putLocked(a)
}

// drop removes an attachment.
func (s *store) drop(key string) error { return s.put(&attachment{Key: key}) }

// update lets edit modify a copy of an existing attachment, and stores it. The container must be locked.
func (s *store) update(key string, edit func(*attachment)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.attached[key] == nil { // see dropTakenLocked
		return notAttached(shortKey(key))
	}
	a := s.attached[key].clone()
	edit(a)
	return s.putLocked(a)
}

// updateNames stores an attachment if applySpec has changed it. The container must be locked.
func (s *store) updateNames(a *attachment) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	had := s.attached[a.Key]
	if had == nil || had.sameDetails(a) {
		return nil
	}
	s.dropTakenLocked(a)
	return s.putLocked(a)
}

// setLocked replaces an existing attachment in memory only. It is for changes to the fields that are not persisted.
func (s *store) setLocked(a *attachment) { s.attached[a.Key] = a }

// markLocked is setLocked for a copy of a that edit has modified.
func (s *store) markLocked(a *attachment, edit func(*attachment)) {
	b := a.clone() // others may be reading a
	edit(b)
	s.setLocked(b)
}

// mark is markLocked, unless a is nil or has been replaced since the caller got it.
func (s *store) mark(a *attachment, edit func(*attachment)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a != nil && s.attached[a.Key] == a {
		s.markLocked(a, edit)
	}
}

// putLocked atomically writes attachments to the state file, and then updates them in memory. An attachment
// without addresses is removed. Unchanged ones are not rewritten. A new one inherits its workload's earlier access
// rules: see keptRules.
func (s *store) putLocked(as ...*attachment) error {
	rules := s.kept.byID
	err := s.kept.follow(s.attached, as)
	if err == nil {
		err = s.commitLocked(as)
	}
	if err != nil { // or the refused rules would apply after a restart
		return errors.Join(err, s.kept.replace(rules))
	}
	return nil
}

// commitLocked is putLocked without the access rules.
func (s *store) commitLocked(as []*attachment) error {
	put, del := map[string][]byte{}, []string(nil)
	for _, a := range as {
		if len(a.Addrs) == 0 {
			del = append(del, a.Key)
			continue
		}
		b, err := json.Marshal(a)
		if err != nil {
			return fmt.Errorf("encode attachment %s: %w", shortKey(a.Key), err)
		}
		if have := s.attached[a.Key]; have == nil || !bytes.Equal(b, have.stored) {
			put[a.Key] = b
		}
		a.stored = b // used once a is in s.attached
	}
	defer s.files.settle(s.attached, as)
	if err := s.files.prepare(s.attached, as); err != nil {
		return err
	}
	if err := s.file.Apply(bucketAttach, put, del); err != nil {
		return err
	}
	for _, a := range as {
		s.attached[a.Key] = a
		if len(a.Addrs) == 0 {
			delete(s.attached, a.Key)
		}
	}
	return nil
}

// loadAttachments reads the attachments from the state file.
func loadAttachments(load func(string) (map[string][]byte, error)) (map[string]*attachment, error) {
	stored, err := load(bucketAttach)
	if err != nil {
		return nil, err
	}
	all := map[string]*attachment{}
	for key, b := range stored {
		a := new(attachment)
		if err := json.Unmarshal(b, a); err != nil || a.Key != key {
			return nil, &api.Error{
				Msg: fmt.Sprintf("cannot read the attachment of %s from the state file", shortKey(key)),
				Err: err,
				Tip: "restore STATE-DIR from a backup, " +
					"or remove this host with `weft reset --force` and launch it again",
			}
		}
		a.stored = b
		all[key] = a
	}
	return all, nil
}
