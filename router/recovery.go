package router

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"weft/mesh"
	"weft/mesh/secret"
	"weft/router/report"
	"weft/router/statefile"
)

const (
	recoveryFile = "recovery.json"
	// recoveryHosts is how many other hosts the file lists. One that answers is enough.
	recoveryHosts = 8
	// maxRecoveryFile is the size in bytes above which the file counts as damaged.
	maxRecoveryFile = 1 << 20
)

// recovery is the content of recoveryFile: what a member needs to find its mesh again without its state file. The file
// exists only while the host knows another member. It holds no secret, and peers are authenticated as in any join.
type recovery struct {
	Mesh    string   `json:"mesh"`
	Targets []string `json:"targets,omitempty"` // the host's own join targets
	Peers   []string `json:"peers"`             // address:port of recently seen members
	Init    string   `json:"init,omitempty"`    // see membership.Init

	LastGrant recordedGrant `json:"lastGrant,omitzero"`
}

// readRecovery returns the recovery data for a mesh. It has no peers if the file is missing or there is an error.
func readRecovery(dir string, id secret.MeshID) (recovery, error) {
	f, err := os.Open(filepath.Join(dir, recoveryFile))
	if errors.Is(err, fs.ErrNotExist) {
		return recovery{}, nil
	}
	if err != nil {
		return recovery{}, err
	}
	defer f.Close()
	var rec recovery
	if err := json.NewDecoder(io.LimitReader(f, maxRecoveryFile)).Decode(&rec); err != nil {
		return recovery{}, fmt.Errorf("%s is corrupt: %w", f.Name(), err)
	}
	if rec.Mesh != id.String() {
		return recovery{}, fmt.Errorf("%s is not for this mesh", f.Name())
	}
	rec.Peers = slices.DeleteFunc(rec.Peers, func(peer string) bool {
		at, err := netip.ParseAddrPort(peer)
		return err != nil || at.Port() == 0
	})
	if len(rec.Peers) == 0 {
		return recovery{}, fmt.Errorf("%s lists no valid address", f.Name())
	}
	return rec, nil
}

func removeRecovery(dir string) error {
	if err := os.Remove(filepath.Join(dir, recoveryFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the peers' addresses: %w", err)
	}
	return nil
}

// recoverFrom completes the membership of a host that has lost its state file.
func (m *membership) recoverFrom(rec recovery, o Options) {
	if m.Init == "" {
		m.Init = rec.Init
	}
	if len(m.Targets) > 0 && !o.Resume { // the operator has chosen the peers
		return
	}
	m.Targets = uniqueTargets(slices.Concat(m.Targets, rec.Targets))
	if o.NoDiscovery && len(m.Targets) > 0 {
		return
	}
	own := withPort(slices.Concat(rec.Targets, o.Targets), cmp.Or(o.Port, mesh.DefaultPort))
	for _, peer := range rec.Peers {
		if !slices.Contains(own, peer) {
			m.Borrowed = append(m.Borrowed, peer)
		}
	}
	m.Targets = uniqueTargets(slices.Concat(m.Targets, m.Borrowed))
}

// keepRecoveryFile updates the file after each pass that changes it, until ctx is canceled.
func (j *joiner) keepRecoveryFile(ctx context.Context) error {
	written, _ := os.ReadFile(filepath.Join(j.o.StateDir, recoveryFile)) // otherwise it is replaced
	borrowed, failing := j.member.Borrowed, false
	// While the state may be stale, the file may know more.
	current := func() bool {
		doubt, _ := j.db.Doubt()
		return doubt == "" && !j.view.Load().State.Founding.IsZero()
	}
	for j.passes.Until(ctx, current) == nil {
		again := j.passes.Next()
		if len(borrowed) > 0 {
			j.dropTargets(borrowed)
			borrowed = nil
		}
		if content := j.recoveryContent(j.view.Load()); !bytes.Equal(content, written) {
			err := j.writeRecovery(content)
			if err == nil {
				written = content
			} else if !failing {
				j.log.Warn("cannot save the peers' addresses for recovery; retrying", "err", err)
			}
			failing = err != nil
		}
		select {
		case <-ctx.Done():
		case <-again:
		}
	}
	return nil
}

// dropTargets forgets the addresses that were only needed for a recovery.
func (j *joiner) dropTargets(addrs []string) {
	_ = j.mesh.Forget(addrs) // the operator may have been faster
	if err := j.changeTargets(nil); err != nil {
		j.log.Warn("cannot save the targets", "err", err)
	}
}

// recoveryContent returns what the file should hold, or nil if this host knows no other.
func (j *joiner) recoveryContent(v *view) []byte {
	rec := recovery{Mesh: j.member.Secret.MeshID().String(), Init: j.member.Init}
	rec.LastGrant = recordGrant(j.space.LastGrant())
	rec.Peers = recentPeers(v.members)
	if len(rec.Peers) == 0 {
		return nil
	}
	for _, t := range j.mesh.Targets() {
		rec.Targets = append(rec.Targets, t.Given)
	}
	b, _ := json.Marshal(rec) // strings always encode
	return append(b, '\n')
}

// recentPeers returns join addresses of a few members, preferring live ones. The result is sorted, so that it rarely
// changes.
func recentPeers(members []mesh.Host) (peers []string) {
	var alive, away []mesh.Host
	for _, h := range members {
		if h.Liveness == mesh.Alive {
			alive = append(alive, h)
		} else {
			away = append(away, h)
		}
	}
	listed := 0
	for _, h := range append(alive, away...) {
		addrs := recoveryAddrs(h)
		if len(addrs) == 0 {
			continue
		}
		peers = append(peers, addrs...)
		listed++
		if listed == recoveryHosts {
			break
		}
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

// recoveryAddrs returns the address at which a member was last heard. If the member does not advertise that, it may
// be one that only sends, so the first advertised address is added.
func recoveryAddrs(h mesh.Host) (addrs []string) {
	if h.LastHeard.IsValid() {
		addrs = append(addrs, h.LastHeard.String())
	}
	if advertised := h.Record.JoinAddrs(); len(advertised) > 0 && !h.Record.Advertises(h.LastHeard.Addr()) {
		addrs = append(addrs, advertised[0].String())
	}
	return addrs
}

// writeRecovery replaces the file, or removes it if content is nil.
func (j *joiner) writeRecovery(content []byte) error {
	j.reconciler.applyMu.Lock() // a reset must leave no file behind
	defer j.reconciler.applyMu.Unlock()
	switch {
	case j.reconciler.stopped:
		return nil
	case content == nil:
		return removeRecovery(j.o.StateDir)
	}
	return WriteFileDurable(filepath.Join(j.o.StateDir, recoveryFile), content)
}

// recoveryNotices reports a state file that was missing. Package space reports one that was damaged.
func (r *reporter) recoveryNotices() []report.Notice {
	if !r.member.Lost || r.db.Damaged != "" {
		return nil
	}
	return []report.Notice{{
		Code:    report.NoticeStateLost,
		Message: "this host started without its state file: " + statefile.Unrecoverable,
		Hint:    "add those that it had again; this notice ends when the router restarts",
	}}
}
