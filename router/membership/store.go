package membership

import (
	"encoding/json"
	"fmt"

	"weft/mesh"
)

const (
	keyGenesis = "founding"
	keyTargets = "targets"
	keyNamed   = "named"
	keyChosen  = "chosen" // the targets that the operator has named, at any launch or with `weft connect`
	keyInit    = "init"
	keyRejoin  = "rejoin" // the host has lost its token file, and has not joined a mesh since

	bucket = "router"
)

// loadList decodes a stored list of hosts.
func loadList(kept map[string][]byte, key string) (hosts []string, err error) {
	if b := kept[key]; len(b) > 0 {
		if err := json.Unmarshal(b, &hosts); err != nil {
			return nil, fmt.Errorf("read %s from the state file: %w", key, err)
		}
	}
	return hosts, nil
}

// encodeList is the inverse of loadList.
func encodeList(hosts []string) []byte {
	b, _ := json.Marshal(hosts) // strings always encode
	return b
}

// Commit stores the outcome of a launch: the mesh's parameters (Genesis) and the addresses to dial in the state file,
// and then the secret in the token file. That order is safe in a crash. Parameters without a secret are ignored,
// whereas a secret without them would make the host that created the mesh try to join it.
func (m Membership) Commit(dir string, db mesh.Store) error {
	put := map[string][]byte{}
	if !m.Genesis.IsZero() {
		b, err := m.Genesis.MarshalBinary()
		if err != nil {
			return err
		}
		put[keyGenesis] = b
	}

	// The list of targets is written even if it is empty, because its absence shows a lost or corrupt state file.
	put[keyTargets] = encodeList(m.Targets)
	put[keyNamed] = encodeList(m.Named)          // the hosts with which this one may create a mesh
	put[keyChosen] = encodeList(m.chosenTargets) // the targets that the operator has typed
	put[keyInit] = []byte(m.Init)

	// A member that has lost its token file is recognized by its stored parameters and its recovery file. Both may be
	// deleted below. If the join then failed, the next launch would take this host for a new one, so store a flag.
	if m.LostToken {
		put[keyRejoin] = []byte{1}
	}

	// A host that has not joined yet must not keep the parameters that a failed launch has left.
	var del []string
	if m.Genesis.IsZero() {
		del = []string{keyGenesis}
	}
	if err := db.Apply(bucket, put, del); err != nil {
		return err
	}

	// The recovery file may belong to an earlier mesh that had the same password.
	if m.Newcomer {
		if err := removeRecovery(dir); err != nil {
			return err
		}
	}
	return writeToken(dir, m.Secret)
}

// SaveTargets stores the targets for a restart after a crash, or with Options.Resume.
func SaveTargets(db mesh.Store, targets []string) error {
	return db.Apply(bucket, map[string][]byte{keyTargets: encodeList(targets)}, nil)
}

// SaveGenesis stores the parameters of the mesh that the host has joined. The next launch then resumes as a member.
func SaveGenesis(db mesh.Store, f mesh.Genesis) error {
	b, err := f.MarshalBinary()
	if err != nil {
		return err
	}
	return db.Apply(bucket, map[string][]byte{keyGenesis: b}, []string{keyRejoin})
}

// Abandon removes the parameters of the mesh and keeps its secret. The next launch may create a mesh together with the
// named hosts.
func Abandon(db mesh.Store, named []string) error {
	return db.Apply(bucket, map[string][]byte{keyNamed: encodeList(named)}, []string{keyGenesis})
}

// Forget removes what Commit has written.
func Forget(dir string, db mesh.Store) error {
	if err := db.Apply(bucket, nil, []string{keyTargets, keyNamed, keyChosen, keyGenesis, keyInit}); err != nil {
		return err
	}
	return RemoveToken(dir)
}
