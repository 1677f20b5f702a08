package statedb

import "encoding/json"

// Store is the part of a [DB] that a feature needs to keep its bucket. Tests replace it with a map.
type Store interface {
	Load(bucket string) (map[string][]byte, error)
	Apply(bucket string, put map[string][]byte, del []string) error
}

// LoadJSON decodes every value of a bucket. corrupt decides about one that cannot be decoded: it returns nil to skip
// the value, or the error with which LoadJSON fails.
func LoadJSON[T any](s Store, bucket string, corrupt func(key string, err error) error) (map[string]T, error) {
	stored, err := s.Load(bucket)
	if err != nil {
		return nil, err
	}

	all := make(map[string]T, len(stored))
	for key, b := range stored {
		var v T
		if err := json.Unmarshal(b, &v); err == nil {
			all[key] = v
		} else if err := corrupt(key, err); err != nil {
			return nil, err
		}
	}
	return all, nil
}
