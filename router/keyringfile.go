package router

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"weft/mesh/secret"
)

const keyringFileName = "keyring"

// keyringFile is the mesh.Options.KeyringStore: a file beside state.db, so that evictions survive when
// that is lost or restored. It contains the mesh ID, then the store's only value.
type keyringFile struct {
	dir  string
	mesh secret.MeshID
}

// Load returns nothing if the file belongs to another mesh.
func (f keyringFile) Load(string) (map[string][]byte, error) {
	b, err := os.ReadFile(filepath.Join(f.dir, keyringFileName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the keyring: %w", err)
	}
	if value, ok := bytes.CutPrefix(b, f.mesh[:]); ok {
		return map[string][]byte{keyringFileName: value}, nil
	}
	return nil, nil
}

// Apply replaces the file. The mesh never deletes the value.
func (f keyringFile) Apply(_ string, put map[string][]byte, _ []string) error {
	return WriteFileDurable(filepath.Join(f.dir, keyringFileName), append(f.mesh[:], put[keyringFileName]...))
}
