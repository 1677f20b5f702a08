package attach

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"weft/host"
	"weft/internal/statedb"
)

// RestoreResolvers returns DNS to Docker's resolver in the running containers of the state file at
// path. It is for stopping weft while no router runs: the last one's rules may still hold queries.
func RestoreResolvers(path string) error {
	all, err := readAttachments(path)
	errs := []error{err}
	for _, a := range all {
		if !a.isDocker() || !sameNamespace(a) {
			continue
		}
		if err := host.RemoveInterception(a.NetNS); err != nil {
			errs = append(errs, fmt.Errorf("container %s: %w", shortKey(a.Key), err))
		}
	}
	return errors.Join(errs...)
}

// readAttachments returns the attachments in the state file at path, if there is one.
func readAttachments(path string) (map[string]*attachment, error) {
	return readStored(path, loadAttachments)
}

// StoredNetworks returns the names of the Docker networks in the state file at path, if there is one, sorted.
func StoredNetworks(path string) ([]string, error) {
	all, err := readStored(path, loadNetworks)
	return networkNames(all), err
}

// Names returns the names of this host's Docker networks, sorted.
func (n *Networks) Names() []string { return networkNames(n.store.allNetworks()) }

func networkNames(all map[string]networkRecord) (names []string) {
	for id, w := range all {
		if w.live() {
			names = append(names, cmp.Or(w.Name, id))
		}
	}
	slices.Sort(names)
	return names
}

func readStored[T any](
	path string, load func(func(string) (map[string][]byte, error)) (map[string]T, error),
) (map[string]T, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) { // Open would create it
		return nil, nil
	}
	db, err := statedb.Open(path)
	if err != nil {
		return nil, err
	}
	defer db.Close()
	return load(db.Load)
}
