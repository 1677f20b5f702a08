package membership

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/router/statefile/statedb"
)

const (
	// RecoveryFile, in the state directory, lets a member find its mesh again without its state file.
	RecoveryFile = "recovery.json"
	// recoveryHosts is how many other hosts the file lists. One that answers is enough.
	recoveryHosts = 8
	// maxRecoveryFile is the size in bytes above which the file counts as corrupt.
	maxRecoveryFile = 1 << 20
)

// recoveryData is the content of RecoveryFile. The file exists only while the host knows another member. It holds no
// secret, and peers are authenticated as in any join.
type recoveryData struct {
	Mesh    string   `json:"mesh"`
	Targets []string `json:"targets,omitempty"` // the host's own join targets
	Peers   []string `json:"peers"`             // address:port of recently seen members
	Init    string   `json:"init,omitempty"`    // see Membership.Init

	LastGrant recordedGrant `json:"lastGrant,omitzero"`
}

// readRecovery returns the recovery data for a mesh. It has no peers if the file is missing or there is an error.
func readRecovery(dir string, id secret.MeshID) (recoveryData, error) {
	file, err := os.Open(filepath.Join(dir, RecoveryFile))
	if errors.Is(err, fs.ErrNotExist) {
		return recoveryData{}, nil
	}
	if err != nil {
		return recoveryData{}, err
	}
	defer file.Close()

	var rec recoveryData
	if err := json.NewDecoder(io.LimitReader(file, maxRecoveryFile)).Decode(&rec); err != nil {
		return recoveryData{}, fmt.Errorf("%s is corrupt: %w", file.Name(), err)
	}
	if rec.Mesh != id.String() {
		return recoveryData{}, fmt.Errorf("%s is not for this mesh", file.Name())
	}

	// Invalid addresses are skipped, because one good one is enough.
	rec.Peers = slices.DeleteFunc(rec.Peers, func(peer string) bool {
		at, err := netip.ParseAddrPort(peer)
		return err != nil || at.Port() == 0
	})
	if len(rec.Peers) == 0 {
		return recoveryData{}, fmt.Errorf("%s lists no valid address", file.Name())
	}
	return rec, nil
}

func removeRecovery(dir string) error {
	return statedb.RemoveFile(filepath.Join(dir, RecoveryFile), "the peers' addresses")
}

// recoverFrom completes the membership of a host that has lost its state file.
func (m *Membership) recoverFrom(rec recoveryData, opts Options) {
	m.Init = cmp.Or(m.Init, rec.Init)

	// If the operator has chosen the peers, the recovery file adds none.
	if len(m.Targets) > 0 && !opts.Resume {
		return
	}
	m.Targets = uniqueTargets(slices.Concat(m.Targets, rec.Targets))
	if opts.NoDiscovery && len(m.Targets) > 0 {
		return
	}

	// Borrow the recent peers that are not targets anyway. The router drops them again after the recovery.
	own := withPort(slices.Concat(rec.Targets, opts.Targets), cmp.Or(opts.Port, mesh.DefaultPort))
	for _, peer := range rec.Peers {
		if !slices.Contains(own, peer) {
			m.Borrowed = append(m.Borrowed, peer)
		}
	}
	m.Targets = uniqueTargets(slices.Concat(m.Targets, m.Borrowed))
}

// RecoveryContent returns what RecoveryFile should hold, or nil if none of the other members has an address.
func (m Membership) RecoveryContent(members []mesh.Host, targets []string, last ipam.Grant) []byte {
	rec := recoveryData{
		Mesh:      m.Secret.MeshID().String(),
		Targets:   targets,
		Peers:     recentPeers(members),
		Init:      m.Init,
		LastGrant: recordGrant(last),
	}
	if len(rec.Peers) == 0 {
		return nil
	}

	b, _ := json.Marshal(rec) // strings always encode
	return append(b, '\n')
}

// WriteRecovery replaces RecoveryFile, or removes it if content is nil.
func WriteRecovery(dir string, content []byte) error {
	if content == nil {
		return removeRecovery(dir)
	}
	return statedb.WriteFile(filepath.Join(dir, RecoveryFile), content)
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

	// A host may have two addresses, so the limit counts hosts.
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
	if h.LastAddr.IsValid() {
		addrs = append(addrs, h.LastAddr.String())
	}
	if advertised := h.Record.JoinAddrs(); len(advertised) > 0 && !h.Record.Advertises(h.LastAddr.Addr()) {
		addrs = append(addrs, advertised[0].String())
	}
	return addrs
}
