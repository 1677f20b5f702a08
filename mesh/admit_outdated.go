package mesh

import (
	"cmp"
	"errors"
)

// upgradedGenesis replaces the version of the stored Genesis once the mesh needs FeatureCheckpoint. Every release
// without that feature then refuses the state file, which has state format 5. The Genesis on the wire does not change.
const upgradedGenesis = 2

// RequireCheckpoints permanently shuts out the releases without FeatureCheckpoint, which would compute another ring
// from the same oplogs. Their hosts are treated like evicted ones until they are upgraded, and this host cannot be
// rolled back. Unless it returns an error, that is on disk.
func (m *Mesh) RequireCheckpoints() error {
	m.mu.Lock()
	genesis, err := m.members.genesis.MarshalBinary()
	if err != nil || len(genesis) == 0 {
		m.mu.Unlock()
		return cmp.Or(err, errors.New("this host has not joined a mesh"))
	}
	genesis[0] = upgradedGenesis
	m.disk.put(bucketMesh, keyGenesis, genesis, maybeOnDisk)
	m.members.needsCheckpoints = true
	m.mu.Unlock()

	m.keyrings.applyChange()
	if !m.disk.flush() {
		return errors.New("the state file cannot be written")
	}
	return nil
}

// isOutdatedLocked reports whether RequireCheckpoints shuts a host out.
func (m *members) isOutdatedLocked(rec Record) bool {
	return m.needsCheckpoints && !rec.Has(FeatureCheckpoint)
}

// awaitsUpgradeLocked reports whether only its release keeps a host out. Such a host is still dialled, because it
// may be unable to dial after its upgrade.
func (m *members) awaitsUpgradeLocked(rec Record) bool {
	return m.isOutdatedLocked(rec) && m.isAdmittedLocked(rec)
}

// outdatedRefusal has the code of an eviction, because that is what stops an earlier release from allocating.
func outdatedRefusal(name string) *Refusal {
	return &Refusal{
		Code: RefusedEvicted,
		Text: name + " runs a release of weft that is too old for this mesh: upgrade it",
	}
}
