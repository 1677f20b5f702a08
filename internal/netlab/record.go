package netlab

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"weft/internal/atomicfile"
)

// registry holds one record per lab on this machine. It is in /run, because no lab survives a reboot.
const registry = "/run/weft-netlab"

// record holds what the next run needs to clean up a lab whose owner has crashed.
type record struct {
	ID    string `json:"id"` // random; part of every mark
	Name  string `json:"name"`
	Dir   string `json:"dir"`   // the lab's files
	Owner int    `json:"owner"` // process ID, with
	Start uint64 `json:"start"` // its start time
	Kept  bool   `json:"kept"`  // left running on purpose
}

func (r record) path() string   { return filepath.Join(registry, r.ID+".json") }
func (r record) cgroup() string { return "/weft-netlab-" + r.ID }

// mark identifies the processes of the lab, or of one host.
func (r record) mark(host string) mark {
	m := mark{env: r.ID + "/", dir: "/run/.weft-netlab." + r.ID, cgroup: r.cgroup()}
	if host != "" {
		m.env += host + "/"
		m.dir += "/" + host
		m.cgroup += "/" + host
	}
	return m
}

// save writes the record atomically.
func (r record) save() error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(registry, 0o700); err != nil {
		return err
	}
	// Readers ignore files that do not end in .json.
	return atomicfile.Write(r.path(), ".new", b)
}

// orphaned reports whether the lab's owner has exited. A kept lab is orphaned only once all its processes have too.
func (r record) orphaned() (bool, error) {
	if (process{pid: r.Owner, start: r.Start}).runs() {
		return false, nil
	}
	if !r.Kept {
		return true, nil
	}
	left, err := running(r.mark(""))
	return len(left) == 0, err
}

// end kills the lab's processes and removes its resources outside its namespaces. It removes the record last, so
// that the next Sweep retries after a failure.
func (r record) end(grace time.Duration) error {
	if err := endMarked(r.mark(""), grace); err != nil {
		return fmt.Errorf("end lab %s: %w", r.ID, err)
	}

	err := errors.Join(removeCgroup(r.cgroup()), os.RemoveAll(r.Dir))
	if err == nil {
		err = os.Remove(r.path())
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("end lab %s: %w", r.ID, err)
	}

	// This succeeds only if the registry is empty.
	_ = os.Remove(registry)
	return nil
}

// Sweep removes the processes, cgroups and files of crashed labs. It skips running labs and those preserved by
// Keep. It requires root.
func Sweep() error {
	records, errs := readRecords()
	for _, r := range records {
		orphaned, err := r.orphaned()
		if err == nil && orphaned {
			err = r.end(0)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// End destroys a lab that Keep preserved, given its ID.
func End(id string) error {
	records, errs := readRecords()
	for _, r := range records {
		if r.ID == id && r.Kept {
			return r.end(closeGrace)
		}
	}
	return errors.Join(fmt.Errorf("end lab %s: no lab of this ID was kept", id), errs)
}

// Kept returns the IDs of the labs that Keep preserved.
func Kept() ([]string, error) {
	records, err := readRecords()
	var ids []string
	for _, r := range records {
		if r.Kept {
			ids = append(ids, r.ID)
		}
	}
	return ids, err
}

func readRecords() ([]record, error) {
	entries, err := os.ReadDir(registry)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list labs: %w", err)
	}

	var records []record
	var errs []error
	for _, e := range entries {
		id, ok := strings.CutSuffix(e.Name(), ".json")
		if !ok {
			continue
		}

		b, err := os.ReadFile(filepath.Join(registry, e.Name()))
		// The lab may have been closed meanwhile.
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		var r record
		if err == nil {
			err = parseRecord(b, id, &r)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("read record of lab %s: %w", id, err))
			continue
		}
		records = append(records, r)
	}
	return records, errors.Join(errs...)
}

// parseRecord rejects a record that could make Sweep remove unrelated files.
func parseRecord(b []byte, id string, r *record) error {
	if err := json.Unmarshal(b, r); err != nil {
		return err
	}

	hasLabID := r.ID == id && len(id) == idLen
	hasLabDir := filepath.IsAbs(r.Dir) && filepath.Base(r.Dir) == dirPrefix+id
	if !hasLabID || !hasLabDir {
		return fmt.Errorf("not a lab's record")
	}
	return nil
}
