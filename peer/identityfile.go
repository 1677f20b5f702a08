package peer

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"weft/internal/atomicfile"
	"weft/internal/hint"
	"weft/internal/shell"
)

const (
	identityName    = "identity"
	identityHeader  = "weft-identity "
	identityVersion = 1
	identityFormat  = identityHeader + "1\ned25519 %s\nwireguard %s\njoin %s\n"
	maxIdentitySize = 4096 // bytes; the file has about 250
)

// LoadIdentity reads DIR/identity. If the directory (0700) or the file (0600) is missing, it creates them and sets
// created. It rejects a file that is readable by other users, corrupt, or from a newer release, and never replaces
// it: the host would lose its ID, its addresses and its membership. Errors with a known remedy have a Hint()
// string method.
func LoadIdentity(dir string) (id *Identity, created bool, err error) {
	path := filepath.Join(dir, identityName)
	id, err = readIdentity(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return id, false, err
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, false, fmt.Errorf("create state directory: %w", err)
	}
	return createIdentity(dir, path)
}

// readIdentity reads and validates an identity file. If there is none, the error wraps fs.ErrNotExist.
func readIdentity(path string) (*Identity, error) {
	// Do not follow symbolic links, so that the mode checked below is the one that the operator sees.
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if errors.Is(err, unix.ELOOP) {
		return nil, hint.Wrap(fmt.Errorf("read identity %s: it is a symbolic link", path),
			"replace the link with the file, or set --state-dir to the directory that contains it")
	}
	if err != nil {
		return nil, fmt.Errorf("read identity: %w", err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return nil, fmt.Errorf("read identity: %w", err)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return nil, hint.Wrap(
			fmt.Errorf("read identity %s: its mode is %04o, so other users can read the host's private keys",
				path, info.Mode().Perm()),
			"if the keys have not been exposed: chmod 600 "+shell.Quote(path),
		)
	}

	// One byte beyond the limit is enough to make an oversized file fail parsing.
	data, err := io.ReadAll(io.LimitReader(file, maxIdentitySize+1))
	if err != nil {
		return nil, fmt.Errorf("read identity %s: %w", path, err)
	}
	id, err := parseIdentity(data)
	switch {
	case errors.Is(err, errNewerIdentity):
		return nil, hint.Wrap(fmt.Errorf("read identity %s: %w", path, err),
			"run the version of weft that wrote it, or a later one")
	case err != nil:
		return nil, hint.Wrap(fmt.Errorf("read identity %s: %w", path, err),
			"restore the file from a backup; or delete it and launch again as a new host, "+
				"then reclaim the old host's addresses with 'weft rmpeer' on a peer")
	}
	return id, nil
}

// createIdentity writes a new identity atomically and durably. It locks the directory, so that a concurrent caller
// loads the same identity.
func createIdentity(dir, path string) (*Identity, bool, error) {
	dirFile, err := os.Open(dir)
	if err != nil {
		return nil, false, fmt.Errorf("create identity: %w", err)
	}
	// Closing the directory releases the lock.
	defer dirFile.Close()
	if err := unix.Flock(int(dirFile.Fd()), unix.LOCK_EX); err != nil {
		return nil, false, fmt.Errorf("create identity: lock %s: %w", dir, err)
	}

	// Another process may have created the identity while this one waited for the lock.
	if id, err := readIdentity(path); !errors.Is(err, fs.ErrNotExist) {
		return id, false, err
	}

	id, err := NewIdentity()
	if err != nil {
		return nil, false, err
	}
	if err := writeIdentityFile(path, id.encodeFile()); err != nil {
		return nil, false, fmt.Errorf("create identity: %w", err)
	}

	// The new name survives a power cut only after the directory has been synced.
	if err := dirFile.Sync(); err != nil {
		return nil, false, fmt.Errorf("create identity: sync %s: %w", dir, err)
	}
	return id, true, nil
}

// writeIdentityFile writes the file atomically, through a temporary one. It overwrites a temporary file that a crash
// has left, whose keys were never used.
func writeIdentityFile(path string, b []byte) error {
	f, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return atomicfile.Commit(f, path, b)
}

// encodeFile returns the text of the identity file. The package comment describes the format.
func (i *Identity) encodeFile() []byte {
	b64 := base64.StdEncoding.EncodeToString
	b := fmt.Appendf(nil, identityFormat, b64(i.signingKey.Seed()), b64(i.wgPrivate[:]), b64(i.joinPrivate[:]))
	return fmt.Appendf(b, "check %s\n", identityChecksum(b))
}

func identityChecksum(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:8])
}

var errNewerIdentity = errors.New("it was written by a newer version of weft")

// parseIdentity parses the text that encodeFile returns. Its errors never quote the text, which holds private keys.
func parseIdentity(data []byte) (*Identity, error) {
	// A newer format would otherwise count as corrupt, and the hint for that suggests deleting the file.
	header, _, _ := strings.Cut(string(data), "\n")
	version, err := strconv.Atoi(strings.TrimPrefix(header, identityHeader))
	if err == nil && version > identityVersion {
		return nil, errNewerIdentity
	}

	// The three fields are the Ed25519 seed, the WireGuard key and the join key.
	var texts [3]string
	_, _ = fmt.Sscanf(string(data), identityFormat, &texts[0], &texts[1], &texts[2])
	var keys [3]Key
	for i, text := range texts {
		raw, _ := base64.StdEncoding.DecodeString(text)
		copy(keys[i][:], raw)
	}

	// Encoding the identity again verifies both syntax and checksum, so the errors above can be ignored.
	id := newIdentity(keys[0], keys[1].clamped(), keys[2].clamped())
	if !bytes.Equal(id.encodeFile(), data) {
		return nil, errors.New("the file is corrupt or is not a weft identity")
	}
	return id, nil
}
