package copies

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"weft/api"
	"weft/router/payload"
	"weft/router/statefile/statedb"
)

// The state file has these keys in bucket.
const (
	bucket = "copies"
	// recordsKey has this host's records as a JSON array. Release 0.17.0 stores an object there, and replaces what it
	// cannot read, so no outdated record survives a rollback.
	recordsKey = "records"
	// joiningKey has Tracker.joining, because the router may restart before Docker first runs.
	joiningKey = "joining"
)

// RecordsFile has the records too, so that a promotion survives the loss of the state file, or its restoration from a
// backup. It is written first, so it is never the older of the two.
const RecordsFile = "homes.json"

// load reads the records. Refresh rebuilds from Docker's list those that are corrupt in the state file.
func (t *Tracker) load() error {
	stored, err := t.opts.File.Load(bucket)
	if err != nil {
		return err
	}

	// Whatever a joining host has stored concerns another mesh.
	if t.opts.Newcomer {
		t.joining = true
		return nil
	}
	// An object shows that release 0.17.0 has run since RecordsFile was written.
	encoded := stored[recordsKey]
	if bytes.HasPrefix(encoded, []byte("{")) {
		t.load017(encoded)
		return nil
	}

	var records []record
	kept, err := t.readRecordsFile()
	if err == nil {
		if err = json.Unmarshal(kept, &records); err != nil {
			err = fmt.Errorf("this record of the services' homes is corrupt: %w", err)
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		_ = json.Unmarshal(encoded, &records)
	} else if err != nil {
		// The state file may be an old one, in which a superseded copy is still the home.
		return &api.Error{
			Msg: "read " + filepath.Join(t.opts.Dir, RecordsFile),
			Err: err,
			HintText: "delete that file to use the copy in the state file, and then check `weft status homes`, " +
				"because a restored state file lacks the latest promotions",
		}
	}

	for _, r := range records {
		t.records[r.Service] = r
	}
	t.joining = string(stored[joiningKey]) == "true"
	if t.opts.Dir == "" || bytes.Equal(kept, encoded) {
		t.saved = stored
	}
	return nil
}

func (t *Tracker) readRecordsFile() ([]byte, error) {
	if t.opts.Dir == "" {
		return nil, fs.ErrNotExist
	}
	return os.ReadFile(filepath.Join(t.opts.Dir, RecordsFile))
}

// load017 converts the records of release 0.17.0, which must stay announced until Docker has listed its containers.
func (t *Tracker) load017(encoded []byte) {
	var byContainer map[string]struct {
		payload.Copy
		HasState bool `json:"HasState"`
		Removed  bool `json:"Removed"`
	}
	_ = json.Unmarshal(encoded, &byContainer)

	for _, id := range slices.Sorted(maps.Keys(byContainer)) {
		if c := byContainer[id]; !c.Removed {
			ids := append(t.records[c.Service].Containers, id)
			t.records[c.Service] = record{Home: homeOf017(c.Copy), Containers: ids, HasState: c.HasState}
		}
	}
}

// saveLocked writes the records if they have changed.
func (t *Tracker) saveLocked() error {
	byService := func(a, b record) int { return a.Compare(b.Home) }
	encoded, err := json.Marshal(slices.SortedFunc(maps.Values(t.records), byService))
	values := map[string][]byte{recordsKey: encoded, joiningKey: strconv.AppendBool(nil, t.joining)}
	if err != nil || maps.EqualFunc(values, t.saved, bytes.Equal) {
		return err
	}

	// After a failure, either file may have the new records.
	t.saved = nil
	if t.opts.Dir != "" {
		if err := statedb.WriteFile(filepath.Join(t.opts.Dir, RecordsFile), encoded); err != nil {
			return err
		}
	}
	if err = t.opts.File.Apply(bucket, values, nil); err == nil {
		t.saved = values
	}
	return err
}
