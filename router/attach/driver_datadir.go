package attach

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"weft/router/statefile/statedb"
)

// Docker starts on an empty data directory if its disk fails to mount. The networks and containers that it then lacks
// are absent, not removed. Once the disk is back, Docker starts those containers before it serves its API, so that the
// router cannot ask about them. It therefore treats an absent container as stopped, and keeps an absent network.
//
// The directory may also have been wiped on purpose. So addresses and subnets are kept only for absenceLimit, and a
// network gives way to one that it would disturb. Access rules reserve nothing, and stay until their container is back.

// absenceLimit leaves time to repair a disk, even after a long weekend.
const absenceLimit = 7 * 24 * time.Hour

const keyDataDir = "docker-data" // in bucketRouter

// dataDir is Docker's data directory as the router last saw it. It is replaced, never modified.
type dataDir struct {
	ID string `json:"ID"`
	// Absent has the IDs of the stored networks and containers that the directory lacked when Docker first started on
	// it, and the time since which each has been missing.
	Absent map[string]time.Time `json:"Absent,omitempty"`
}

// lacks reports whether a network or container belongs to another data directory.
func (dir *dataDir) lacks(id string) bool { return !dir.Absent[id].IsZero() }

// awaits reports whether a network or container is absent, and still keeps its subnet or addresses.
func (dir *dataDir) awaits(id string) bool {
	// A clock that has been set back must not extend the limit without bounds.
	return time.Since(dir.Absent[id]).Abs() < absenceLimit
}

// IsAbsent reports whether a container, given by its short ID, counts as stopped because Docker runs on another data
// directory.
func (m *Manager) IsAbsent(shortID string) bool {
	dir := m.driver.dataDir.Load()
	for id := range dir.Absent {
		if strings.HasPrefix(id, shortID) {
			return dir.awaits(id)
		}
	}
	return false
}

func loadDataDir(db statedb.Store) (*dataDir, error) {
	dir := new(dataDir)
	stored, err := db.Load(bucketRouter)
	if err != nil || stored[keyDataDir] == nil {
		return dir, err
	}
	if err := json.Unmarshal(stored[keyDataDir], dir); err != nil {
		return nil, fmt.Errorf("read Docker's data directory from the state file: %w", err)
	}
	return dir, nil
}

// checkDataDir returns Docker's present data directory, and stores what is absent if that has changed. Call it before
// forgetting anything that Docker lacks, and forget nothing if it fails.
func (d *DockerDriver) checkDataDir(ctx context.Context) (*dataDir, error) {
	id, err := d.opts.Docker.DataDirID(ctx)
	if err != nil {
		return nil, err
	}

	d.dataDirMu.Lock()
	defer d.dataDirMu.Unlock()

	previous := d.dataDir.Load()
	if id == previous.ID || id == "" {
		return previous, nil
	}

	// Without an earlier directory, as after an upgrade, whatever is missing has been removed.
	dir := &dataDir{ID: id}
	if previous.ID != "" {
		if dir.Absent, err = d.findAbsent(ctx, previous); err != nil {
			return nil, err
		}
	}

	b, err := json.Marshal(dir)
	if err == nil {
		err = d.opts.File.Apply(bucketRouter, map[string][]byte{keyDataDir: b}, nil)
	}
	if err != nil {
		return nil, err
	}

	d.dataDir.Store(dir)
	if len(dir.Absent) > 0 {
		d.opts.Log.Warn("Docker has started on another data directory; " +
			"the networks and containers that it lacks keep their addresses for a week")
	}
	return dir, nil
}

// findAbsent returns dataDir.Absent for the directory that follows previous.
func (d *DockerDriver) findAbsent(ctx context.Context, previous *dataDir) (map[string]time.Time, error) {
	// What is stored is read first, so that nothing counts as absent only because it is newer than Docker's lists.
	ids := d.manager.trackedContainers()
	for id, record := range d.store.allNetworks() {
		if record.Name != "" {
			ids = append(ids, id)
		}
	}

	absent := map[string]time.Time{}
	for _, id := range ids {
		absent[id] = time.Now()
		// A directory that is new at each boot must not renew the limit.
		if previous.lacks(id) {
			absent[id] = previous.Absent[id]
		}
	}

	inventory, err := d.opts.Docker.Inventory(ctx)
	for _, network := range inventory.Networks {
		delete(absent, network.ID)
	}
	for _, container := range inventory.Containers {
		delete(absent, container.ID)
	}
	return absent, err
}

// expireAbsent releases the subnets and addresses of what has been absent for absenceLimit.
func (d *DockerDriver) expireAbsent(ctx context.Context) error {
	dir := d.dataDir.Load()
	var hasNetwork bool
	for id := range dir.Absent {
		switch {
		case dir.awaits(id):
		case d.store.network(id).Name != "":
			hasNetwork = true
		case cmp.Or(d.store.get(id), d.manager.displaced.get(id)) != nil:
			d.store.inspectLater(id)
		}
	}

	if !hasNetwork || !d.DockerIsUp() {
		return nil
	}
	return d.syncNetworks(ctx)
}

// disturbs reports whether an absent network is in the way of one that Docker lists: it has the same name or some of
// the same addresses, but other settings. A network that has merely been created again can share both.
func (r networkRecord) disturbs(listed networkRecord, defaultSubnet netip.Prefix) bool {
	// A network without a subnet will get the one that its name has.
	subnet := cmp.Or(listed.Subnet, r.Subnet)
	if r.Name == listed.Name {
		return r.Subnet != subnet || r.Range != listed.Range || r.IPv6 != listed.IPv6 || r.Internal != listed.Internal
	}
	// The default subnet surrounds those of other networks.
	return r.Subnet.Overlaps(listed.Subnet) && r.Subnet != defaultSubnet && listed.Subnet != defaultSubnet
}
