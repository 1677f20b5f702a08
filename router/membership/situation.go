package membership

import (
	"fmt"
	"os"
	"path/filepath"

	"weft/mesh"
	"weft/mesh/secret"
)

// situation is what a host's stored files say about its membership, whatever the launch flags are.
type situation int

const (
	// newcomer has no token file, so any mesh parameters in its state file are ignored.
	newcomer situation = iota
	// member has the token and the parameters of its mesh.
	member
	// corruptMember is a member whose state file lacks the list of targets, which every launch writes.
	corruptMember
	// joining has a token, and is still waiting for its stored targets.
	joining
	// joiningNoHost has a token but has not joined, and its list of targets is empty.
	joiningNoHost
	// lostWithPeers has lost its state file, and its recovery file lists other members.
	lostWithPeers
	// lostWithoutPeers has lost its state file, and has no usable recovery file.
	lostWithoutPeers
)

// savedState is what earlier launches have left in the state directory.
type savedState struct {
	secret        secret.Secret // zero: there is no token file
	genesis       mesh.Genesis  // zero unless the host is a member
	targets       []string
	namedHosts    []string          // see Membership.Named
	chosenTargets []string          // see keyChosen
	bucketValues  map[string][]byte // the whole bucket
	lostToken     bool              // the host has mesh parameters and knows other members, but has no token file

	recovery    recoveryData // read only if there is a secret without mesh parameters
	recoveryErr error        // why an existing recovery file is of no use
}

// loadSavedState reads what earlier launches have left in dir and db. A member has two things: the mesh's secret, in
// the token file, and its genesis, the parameters with which it was created, in the state file. If one is missing, the
// recovery file, which lists members that this host has met, helps to tell a loss from an unfinished launch.
func loadSavedState(dir string, db mesh.Store) (stored savedState, err error) {
	if stored.bucketValues, err = db.Load(bucket); err != nil {
		return stored, err
	}
	if b := stored.bucketValues[keyGenesis]; len(b) > 0 {
		if stored.genesis, err = mesh.ParseGenesis(b); err != nil {
			return stored, fmt.Errorf("read the mesh parameters from the state file: %w", err)
		}
	}
	if stored.secret, err = readToken(dir); err != nil {
		return stored, err
	}

	if stored.targets, err = loadList(stored.bucketValues, keyTargets); err != nil {
		return stored, err
	}
	if stored.namedHosts, err = loadList(stored.bucketValues, keyNamed); err != nil {
		return stored, err
	}
	if stored.chosenTargets, err = loadList(stored.bucketValues, keyChosen); err != nil {
		return stored, err
	}

	if stored.secret.IsZero() {
		// A launch stores the genesis before the secret, so a genesis alone may be left from a failed one. The token
		// was lost only if there is a recovery file too, or an earlier launch has noted the loss under keyRejoin.
		_, err := os.Stat(filepath.Join(dir, RecoveryFile))
		wasMember := err == nil && !stored.genesis.IsZero()
		stored.lostToken = wasMember || stored.bucketValues[keyRejoin] != nil

		// In either case, the host starts as a newcomer: the secret that it is given may be for another mesh.
		stored.genesis = mesh.Genesis{}
	} else if stored.genesis.IsZero() {
		// The host is still joining, or has lost its state file. classify tells which.
		stored.recovery, stored.recoveryErr = readRecovery(dir, stored.secret.MeshID())
	}
	return stored, nil
}

func (s savedState) classify() situation {
	hasTargetList := len(s.bucketValues[keyTargets]) > 0 // even an empty one
	switch {
	case s.secret.IsZero():
		return newcomer
	case !s.genesis.IsZero() && hasTargetList:
		return member
	case !s.genesis.IsZero():
		return corruptMember
	case len(s.recovery.Peers) > 0: // the first attempt to recover has stored targets, so those prove nothing
		return lostWithPeers
	case !hasTargetList:
		return lostWithoutPeers
	case len(s.targets) > 0:
		return joining
	}
	return joiningNoHost
}

func (s situation) isMember() bool { return s == member || s == corruptMember }
func (s situation) isLost() bool   { return s == lostWithPeers || s == lostWithoutPeers }
