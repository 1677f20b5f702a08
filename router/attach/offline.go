package attach

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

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
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) { // Open would create it
		return nil, nil
	}
	db, err := statedb.Open(path)
	if err != nil {
		return nil, err
	}
	defer db.Close()
	return loadAttachments(db.Load)
}
