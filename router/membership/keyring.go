package membership

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"weft/mesh"
	"weft/mesh/secret"
	"weft/router/statefile/statedb"
)

// KeyringFile, in the state directory, holds the mesh ID and the signed keyring.
const KeyringFile = "keyring"

// keyringStore is the mesh.Options.KeyringStore: a file beside state.db, so that evictions survive when
// that is lost or restored. It contains the mesh ID, then the store's only value.
type keyringStore struct {
	dir    string
	meshID secret.MeshID
}

// OpenKeyring returns the store. A host without a token file starts afresh, but keeps the evictions
// that it knows unless it creates a new mesh: a failed launch also removes the token file.
func (m Membership) OpenKeyring(dir string) (mesh.Store, error) {
	f := keyringStore{dir, m.Secret.MeshID()}
	saved, err := f.Load("")
	if err != nil || !m.Newcomer || saved == nil {
		return f, err
	}

	// The keyring is left over from an earlier launch. Keep it only for its evictions.
	keyring, err := secret.ParseSignedKeyring(saved[KeyringFile])
	if err == nil && len(keyring.Evicted) > 0 && !m.Founded {
		return f, nil
	}
	return f, os.Remove(filepath.Join(f.dir, KeyringFile))
}

// Load returns nothing if the file belongs to another mesh.
func (s keyringStore) Load(string) (map[string][]byte, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, KeyringFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the keyring: %w", err)
	}
	if value, ok := bytes.CutPrefix(b, s.meshID[:]); ok {
		return map[string][]byte{KeyringFile: value}, nil
	}
	return nil, nil
}

// Apply replaces the file. The mesh never deletes the value.
func (s keyringStore) Apply(_ string, put map[string][]byte, _ []string) error {
	return statedb.WriteFile(filepath.Join(s.dir, KeyringFile), append(s.meshID[:], put[KeyringFile]...))
}
