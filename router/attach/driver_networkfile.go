package attach

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"weft/internal/statedb"
)

// NetworksFile is the file in the state directory that holds a copy of this host's Docker networks. At boot, Docker
// starts each container once, before it serves its API, so a router that has lost its state file cannot ask Docker
// which network a request is for.
const NetworksFile = "docker-networks.json"

// maxNetworksFile is the size in bytes above which NetworksFile counts as corrupt.
const maxNetworksFile = 16 << 20

// networksCopy is the state of NetworksFile. It is guarded by Networks.changing.
type networksCopy struct {
	current bool // the file has store.networks
	failing bool // the last write has failed, which was logged
}

func (n *Networks) copyPath() string { return filepath.Join(n.cs.o.File.Dir(), NetworksFile) }

// saveCopy updates NetworksFile after a change. A failure is no error, because only a recovery needs the file.
func (n *Networks) saveCopy() {
	n.changing.Lock()
	defer n.changing.Unlock()
	if n.copied.current {
		return
	}
	err := writeNetworks(n.copyPath(), n.store.allNetworks())
	if err != nil && !n.copied.failing {
		n.cs.o.Log.Warn("cannot save the Docker networks for recovery; retrying", "err", err)
	}
	n.copied = networksCopy{current: err == nil, failing: err != nil}
}

// writeNetworks replaces the file if it differs. If that fails, it removes the file, whose subnets may be outdated.
func writeNetworks(path string, all map[string]networkRecord) error {
	if len(all) == 0 {
		return removeIfPresent(path)
	}
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, b) {
		return nil
	}
	if err := statedb.WriteFile(path, b); err != nil {
		return errors.Join(err, removeIfPresent(path))
	}
	return nil
}

func removeIfPresent(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// recoverNetworks copies the networks from NetworksFile into a new state file. Without them, Docker's list supplies the
// networks later.
func (n *Networks) recoverNetworks() {
	all, err := readNetworks(n.copyPath())
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err == nil {
		_, err = n.save(nil, all)
	}
	if err != nil {
		n.cs.o.Log.Warn("cannot recover the Docker networks; their containers cannot start until Docker responds",
			"err", err)
	}
}

func readNetworks(path string) (map[string]networkRecord, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	all, err := parseNetworks(f)
	if err != nil {
		return nil, fmt.Errorf("%s is corrupt: %w", path, err)
	}
	return all, nil
}

func parseNetworks(r io.Reader) (map[string]networkRecord, error) {
	var found map[string]networkRecord
	if err := json.NewDecoder(io.LimitReader(r, maxNetworksFile)).Decode(&found); err != nil {
		return nil, err
	}
	for id, w := range found {
		isSubnet := w.Subnet.Addr().Is4() && w.Subnet == w.Subnet.Masked()
		if id == "" || (w.Subnet.IsValid() && !isSubnet) {
			return nil, fmt.Errorf("invalid network %.64q with the subnet %v", id, w.Subnet)
		}
	}
	return found, nil
}
