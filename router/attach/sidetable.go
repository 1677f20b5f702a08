package attach

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"

	"weft/router/statefile"
)

// sideTable holds attachments that own no addresses, and so are not in the store. It saves them in a bucket of its own.
type sideTable struct {
	bucket string
	file   *statefile.File

	mu    sync.Mutex // guards byKey, and writes to the bucket
	byKey map[string]*attachment
}

// load reads a bucket of the state file. It ignores what it cannot decode, because no address depends on that.
func (s *sideTable) load(file *statefile.File, bucket string) error {
	stored, err := file.Load(bucket)
	if err != nil {
		return err
	}

	s.file, s.bucket, s.byKey = file, bucket, map[string]*attachment{}
	for key, b := range stored {
		a := &attachment{storedJSON: b}
		// Keep the key of a corrupt entry, so that it can still be replaced or removed.
		if json.Unmarshal(b, a) != nil || a.Key != key {
			a = &attachment{Key: key, storedJSON: b}
		}
		s.byKey[key] = a
	}
	return nil
}

func (s *sideTable) list() []*attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.byKey))
}

// get returns an attachment, or nil.
func (s *sideTable) get(key string) *attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byKey[key]
}

// set stores an attachment, or removes it if a is nil.
func (s *sideTable) set(key string, a *attachment) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	previous := s.byKey[key]
	if a == nil {
		if previous == nil {
			return nil
		}
		if err = s.file.Apply(s.bucket, nil, []string{key}); err == nil {
			delete(s.byKey, key)
		}
		return err
	}

	if a.storedJSON, err = json.Marshal(a); err != nil {
		return fmt.Errorf("encode attachment %s: %w", shortKey(key), err)
	}

	// Most inspections change nothing, and need no write.
	if previous != nil && bytes.Equal(previous.storedJSON, a.storedJSON) {
		return nil
	}
	if err = s.file.Apply(s.bucket, map[string][]byte{key: a.storedJSON}, nil); err == nil {
		s.byKey[key] = a
	}
	return err
}
