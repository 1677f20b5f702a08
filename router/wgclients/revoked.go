package wgclients

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// RevokedPrefix starts the name of an empty file in the state directory that marks a client as removed. Each client has
// its own file, because unpacking a backup overwrites the files that it contains, but deletes none.
const RevokedPrefix = "revoked-client-"

// revocationPath returns the path of the file that marks c as removed. The random preshared key tells c from a later
// client with the same name or public key.
func (r *Registry) revocationPath(c Client) string {
	return filepath.Join(r.opts.StateDir, fmt.Sprintf("%s%x", RevokedPrefix, sha256.Sum256(c.PresharedKey[:])))
}

// dropRevoked deletes the removed clients that a restored state file has brought back, from all and from that file.
// [Registry.Run] releases their addresses.
func (r *Registry) dropRevoked(all map[string]Client) error {
	for name, c := range all {
		_, err := os.Lstat(r.revocationPath(c))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("check whether client %s was removed: %w", name, err)
		}

		// A full disk must not keep the router from starting. The next start repeats the deletion.
		delete(all, name)
		r.opts.Log.Info("client stays removed after a restore", "name", name)
		if err := r.opts.File.Apply(bucket, nil, []string{name}); err != nil {
			r.opts.Log.Warn("cannot delete a removed client from the state file", "name", name, "err", err)
		}
	}
	return nil
}
