package router

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"weft/api"
	"weft/internal/statedb"
	"weft/internal/textinput"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/router/statefile"
)

// membership is the mesh that this host belongs to, or wants to join.
type membership struct {
	Secret   secret.Secret  // the secret with which the mesh was created
	Keyring  secret.Keyring // the newest secret, as the token has it; the mesh may know a newer one
	Founding mesh.Founding  // zero until the host has joined
	Founded  bool           // this launch created the mesh
	Newcomer bool           // there was no token file, so any mesh state is from a failed launch
	Lost     bool           // the host is a member, but its state file is gone
	Targets  []string
	Borrowed []string // the Targets that serve only to recover a lost state
	Named    []string // Options.Named, or its stored value; nil: do not bootstrap with them
	Init     string   // Options.Init, or its stored value

	RecoveryErr error // why an existing recovery file is of no use
}

const (
	keyFounding = "founding"
	keyTargets  = "targets"
	keyNamed    = "named"
	keyInit     = "init"

	bucket    = "router"
	tokenFile = "token"
)

// ErrNothingToResume is returned by New for Options.Resume on a host that has neither a mesh nor peers to join.
var ErrNothingToResume error = &api.Error{
	Msg:  "there is no mesh to resume: this host has not created or joined one",
	Code: 409,
	Tip:  "launch once without --resume: `weft launch` creates a mesh, `weft launch TOKEN` joins one",
}

// store is the part of the state file that membership needs.
type store interface {
	Load(bucket string) (map[string][]byte, error)
	Apply(bucket string, put map[string][]byte, del []string) error
}

// resolveMembership decides whether a launch creates a mesh, joins one, or resumes as a member. crashed is true if
// the last router since boot did not exit cleanly. It writes nothing.
func resolveMembership(o Options, db store, crashed bool) (membership, error) {
	var m membership
	kept, err := db.Load(bucket)
	if err != nil {
		return m, err
	}
	if b := kept[keyFounding]; len(b) > 0 {
		if m.Founding, err = mesh.ParseFounding(b); err != nil {
			return m, fmt.Errorf("read the mesh parameters from the state file: %w", err)
		}
	}
	stored, err := readToken(o.StateDir)
	if err != nil {
		return m, err
	}
	// Mesh parameters without a secret are left over from a launch that died before it created the mesh.
	m.Newcomer = stored.IsZero()
	if m.Newcomer {
		m.Founding = mesh.Founding{}
	}
	known, err := loadList(kept, keyTargets)
	if err != nil {
		return m, err
	}
	// A host that is still waiting to join has stored targets; a member that lost its state file has none, until its
	// first attempt to recover.
	var rec recovery
	if !stored.IsZero() && m.Founding.IsZero() {
		rec, m.RecoveryErr = readRecovery(o.StateDir, stored.MeshID())
	}
	wasMember := len(rec.Peers) > 0
	waits := len(known) > 0 && m.Founding.IsZero() && !wasMember
	lost := wasMember || (!stored.IsZero() && len(kept[keyTargets]) == 0)

	m.Init = cmp.Or(o.Init, string(kept[keyInit]))
	m.Targets = slices.Clone(o.Targets)
	given, err := givenSecret(o, &m, stored)
	if err != nil {
		return m, err
	}
	if o.NoDiscovery && len(o.Named) > 0 { // ignore the hosts in the token
		m.Targets = slices.Clone(o.Named)
	}
	if o.Resume || crashed {
		m.Targets = append(m.Targets, known...)
	}
	m.Targets = uniqueTargets(m.Targets)
	m.Named = o.Named
	if len(o.Targets) == 0 {
		if m.Named, err = loadList(kept, keyNamed); err != nil {
			return m, err
		}
	}
	if lost {
		m.Named = nil // never recreate the mesh that it belonged to
	}

	// A host that has not joined yet keeps waiting for its stored targets, unless it is given new ones.
	if m.Founding.IsZero() && !stored.IsZero() && given.IsZero() && len(m.Targets) == 0 {
		m.Targets = uniqueTargets(known)
	}
	sameMesh := given.IsZero() || given.MeshID() == stored.MeshID()
	m.Lost = lost && sameMesh && m.Founding.IsZero()
	if wasMember && sameMesh {
		m.recoverFrom(rec, o)
	}
	err = m.decide(o, stored, given, waits)
	return m, err
}

// decide chooses between resuming, joining and creating a mesh, or explains why none is possible. stored is the
// host's secret, and given is the one from the command line. waits is true if an earlier launch was still waiting
// to join.
func (m *membership) decide(o Options, stored, given secret.Secret, waits bool) (err error) {
	switch member := !m.Founding.IsZero(); {
	case member && !given.IsZero() && given.MeshID() != stored.MeshID():
		return otherMesh(stored.MeshID(), given.MeshID())
	case member:
		m.Secret = stored
		if o.RangeSet && o.Range.IsValid() && o.Range != m.Founding.Range {
			return &api.Error{
				Msg: fmt.Sprintf("--ipalloc-range %v differs from the range of this mesh, %v",
					o.Range, m.Founding.Range),
				Tip:  "launch without --ipalloc-range; a mesh keeps the range that it was created with",
				Code: 409,
			}
		}
		return nil
	case len(m.Targets) > 0:
		m.Secret = given
		if given.IsZero() {
			m.Secret = stored
		}
		if m.Secret.IsZero() {
			return &api.Error{
				Msg:  "joining a mesh requires its secret",
				Code: 400,
				Tip: "run `weft token` on a host of the mesh, then `weft launch TOKEN` here; " +
					"or launch with the --password that the mesh was created with",
			}
		}
		return nil
	case o.Token != "":
		return &api.Error{
			Msg:  "the token contains no host to join",
			Tip:  "specify one: weft launch --token-file FILE HOST",
			Code: 400,
		}
	case !stored.IsZero() && !waits:
		tip := "recover the state from another host of the mesh: weft launch --resume HOST; "
		if c := statefile.RestoreTip(o.StateDir); c != "" {
			tip += "or restore the readable part of the state file: " + c
		} else {
			tip += "if no other host remains, remove " + filepath.Join(o.StateDir, tokenFile) +
				" and launch to create a new mesh"
		}
		return &api.Error{
			Msg:  fmt.Sprintf("this host belongs to mesh %v, but its state file is gone", stored.MeshID()),
			Err:  m.RecoveryErr,
			Code: 409,
			Tip:  tip,
		}
	case o.Resume:
		return ErrNothingToResume
	}

	// There is no host to join, so create a mesh.
	m.Founded = true
	m.Secret = given
	if m.Secret.IsZero() {
		m.Secret = secret.New()
	}
	m.Founding, err = newFounding(o)
	return err
}

// newFounding returns the parameters of a new mesh, except for Founder.
func newFounding(o Options) (f mesh.Founding, err error) {
	var nonce [8]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return f, fmt.Errorf("generate the mesh nonce: %w", err)
	}
	f = mesh.Founding{Nonce: binary.BigEndian.Uint64(nonce[:]), Range: o.Range, Subnet: o.DefaultSubnet}
	if !f.Range.IsValid() {
		f.Range = DefaultRange
		if err := checkForwards(o, DefaultRange); err != nil {
			return f, &api.Error{Err: err, Tip: "weft help launch", Code: 400}
		}
	}
	if !f.Subnet.IsValid() {
		f.Subnet = f.Range
	}
	return f, nil
}

// loadList decodes a stored list of hosts.
func loadList(kept map[string][]byte, key string) (hosts []string, err error) {
	if b := kept[key]; len(b) > 0 {
		if err := json.Unmarshal(b, &hosts); err != nil {
			return nil, fmt.Errorf("read %s from the state file: %w", key, err)
		}
	}
	return hosts, nil
}

// givenSecret returns the secret from the command line, if any, and adds a token's endpoints to the targets. stored
// is the host's current secret.
func givenSecret(o Options, m *membership, stored secret.Secret) (secret.Secret, error) {
	switch {
	case o.Token != "":
		t, err := secret.ParseToken(strings.TrimSpace(o.Token))
		if err != nil {
			return secret.Secret{}, &api.Error{Err: err, Tip: "copy the whole output of `weft token`", Code: 400}
		}
		m.Targets = append(m.Targets, t.Endpoints...)
		m.Keyring = secret.Keyring{Number: t.Number, Current: t.Current}
		return t.Secret, nil
	case o.Password != "":
		if o.LiteralPassword != "" && !stored.IsZero() {
			if s, err := secret.FromPassword(o.LiteralPassword, true); err == nil && s.Equal(stored) {
				return s, nil
			}
		}
		s, err := secret.FromPassword(o.Password, o.WeakPassword)
		if err != nil {
			return secret.Secret{}, err
		}
		return s, nil
	}
	return secret.Secret{}, nil
}

func uniqueTargets(ts []string) []string {
	var out []string
	for _, t := range ts {
		if !slices.Contains(out, t) {
			out = append(out, t)
		}
	}
	return out
}

// commit persists a membership. The mesh parameters are written first: without a secret they are ignored, whereas a
// secret without them would make the bootstrap host try to join its own mesh.
func (m membership) commit(o Options, db store) error {
	put := map[string][]byte{}
	if !m.Founding.IsZero() {
		b, err := m.Founding.MarshalBinary()
		if err != nil {
			return err
		}
		put[keyFounding] = b
	}
	t, err := json.Marshal(m.Targets)
	if err != nil {
		return err
	}
	n, err := json.Marshal(m.Named)
	if err != nil {
		return err
	}
	put[keyTargets], put[keyNamed], put[keyInit] = t, n, []byte(m.Init)
	var del []string
	if m.Founding.IsZero() {
		del = []string{keyFounding}
	}
	if err := db.Apply(bucket, put, del); err != nil {
		return err
	}
	if m.Newcomer { // the same password may have been that of an earlier mesh
		if err := removeRecovery(o.StateDir); err != nil {
			return err
		}
	}
	return writeToken(o.StateDir, m.Secret)
}

func removeToken(dir string) error {
	if err := os.Remove(filepath.Join(dir, tokenFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove token: %w", err)
	}
	return nil
}

func readToken(dir string) (secret.Secret, error) {
	path := filepath.Join(dir, tokenFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return secret.Secret{}, nil
	}
	if err != nil {
		return secret.Secret{}, fmt.Errorf("read token: %w", err)
	}
	text, err := textinput.Decode(b)
	if err != nil {
		return secret.Secret{}, fmt.Errorf("read token %s: %w", path, err)
	}
	t, err := secret.ParseToken(textinput.Value(text)) // an operator may have written it
	if err != nil {
		return secret.Secret{}, &api.Error{
			Msg: "the token file " + path + " is corrupt",
			Err: err,
			Tip: "replace its contents with the output of `weft token` on another host of the mesh",
		}
	}
	return t.Secret, nil
}

func writeToken(dir string, s secret.Secret) error {
	old, err := readToken(dir)
	if err == nil && !old.IsZero() && string(old.Bytes()) == string(s.Bytes()) {
		return nil
	}
	text := secret.Token{Secret: s}.Encode() + "\n"
	return WriteFileDurable(filepath.Join(dir, tokenFile), []byte(text))
}

// WriteFileDurable atomically replaces path with a file of mode 0600, and syncs it. After a crash, path has either
// its old or its new contents.
func WriteFileDurable(path string, b []byte) error { return statedb.WriteFile(path, b) }
