package membership

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"weft/api"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/router/statefile"
)

// Options are the launch flags that concern membership. router.Options documents those of the same name.
type Options struct {
	StateDir string
	RunDir   string
	Port     int
	Log      *slog.Logger // nil: the default logger

	Password        string
	LiteralPassword string
	WeakPassword    bool
	Token           string

	Targets     []string
	Named       []string
	Resume      bool
	NoDiscovery bool

	Range         netip.Prefix
	RangeSet      bool
	DefaultSubnet netip.Prefix
	Init          string

	DefaultRange netip.Prefix             // of a new mesh if Range is invalid
	CheckRange   func(netip.Prefix) error // tells whether the other flags allow DefaultRange; required
}

// Membership is the mesh that this host belongs to, or wants to join.
type Membership struct {
	Secret   secret.Secret  // the secret with which the mesh was created
	Keyring  secret.Keyring // the newest secret, as the token has it; the mesh may know a newer one
	Genesis  mesh.Genesis   // zero until the host has joined
	Founded  bool           // this launch created the mesh
	Newcomer bool           // there was no token file, so any mesh state is from a failed launch
	Lost     bool           // the host is a member, but its state file is gone
	Targets  []string
	InToken  []string // the endpoints in the join token of this launch
	Borrowed []string // the Targets that serve only to recover a lost state
	Named    []string // Options.Named, or its stored value; nil: do not bootstrap with them
	Init     string   // Options.Init, or its stored value

	LostToken bool // the host is a Newcomer only because its token file is gone

	chosenTargets []string // the Targets that the operator has named
}

// ErrNothingToResume is returned by Resolve for Options.Resume on a host that has neither a mesh nor peers to join.
var ErrNothingToResume error = api.Conflict(
	"launch once without --resume: `weft launch` creates a mesh, `weft launch --token-file -` joins one",
	"there is no mesh to resume: this host has not created or joined one")

// errLostToken refuses a launch that would create a second mesh, and allocate the addresses of the first again.
var errLostToken = api.Conflict("rejoin with the `weft token` of another host: weft launch --resume --token-file -; "+
	"if no other host remains, start afresh: weft reset",
	"this host belongs to a mesh with other hosts, but its token file is gone")

// Resolve decides what `weft launch` does, from its flags and from what earlier launches have stored: a member resumes,
// a host that has addresses to dial joins their mesh, and any other creates one. It refuses a launch that would
// silently replace this host's mesh; chooseAction lists all cases.
//
// crashed is true if the last router since boot did not exit cleanly. Resolve writes nothing. After an error, only
// Newcomer may be used, and it is false if the stored files could not be read.
func Resolve(opts Options, db mesh.Store, crashed bool) (Membership, error) {
	// Start with what the stored files say about this host.
	stored, err := loadSavedState(opts.StateDir, db)
	if err != nil {
		return Membership{}, err
	}
	status := stored.classify()
	m := Membership{
		Genesis:   stored.genesis,
		Newcomer:  status == newcomer,
		LostToken: stored.lostToken, // it was a member, but its token file, which has the secret, is gone

		// If none of the named hosts has a mesh, they and this host create one. Init says how it divides its range.
		Named: bootstrapPeers(opts, stored),
		Init:  cmp.Or(opts.Init, string(stored.bucketValues[keyInit])),
	}

	// A join token brings the secret, and the addresses of some members.
	given, err := givenToken(opts, stored.secret)
	if err != nil {
		return m, err
	}
	m.InToken = given.Endpoints
	m.Keyring = secret.Keyring{Number: given.Number, Current: given.Current}

	// The opposite loss to LostToken: the token file remains, but the state file is gone. A host that is given the
	// secret of another mesh has nothing to recover.
	sameMesh := given.Secret.IsZero() || given.Secret.MeshID() == stored.secret.MeshID()
	m.Lost = status.isLost() && sameMesh

	// Collect the targets, the addresses to dial. A host that has lost its state adds the peers in its recovery file.
	m.Targets = launchTargets(opts, stored, given, crashed)
	if m.Lost && status == lostWithPeers {
		m.recoverFrom(stored.recovery, opts)
	}
	m.limitTargets(opts, stored)

	// Resume, join or create a mesh. This sets m.Secret.
	err = m.chooseAction(opts, stored, given.Secret)
	return m, err
}

// launchTargets returns the addresses to connect to, before a recovery adds any. They are those in the arguments and
// in the token, and in these cases also the stored ones:
//
//   - The router resumes, or has crashed. A plain launch starts only with what it is given.
//   - The host has yet to join or to recover, and is given neither a target nor a secret. It keeps waiting.
func launchTargets(opts Options, stored savedState, given secret.Token, crashed bool) []string {
	targets := slices.Concat(opts.Targets, given.Endpoints)
	// Without discovery, the named hosts replace those in the token.
	if opts.NoDiscovery && len(opts.Named) > 0 {
		targets = opts.Named
	}

	status := stored.classify()
	keepsWaiting := (status == joining || status.isLost()) && len(targets) == 0 && given.Secret.IsZero()
	if opts.Resume || crashed || keepsWaiting {
		targets = slices.Concat(targets, stored.targets)
	}
	return uniqueTargets(targets)
}

// bootstrapPeers returns Membership.Named: the hosts with which this one may create a mesh if none exists.
func bootstrapPeers(opts Options, stored savedState) []string {
	switch status := stored.classify(); {
	// The host must never recreate the mesh that it belonged to.
	case status.isLost(), status == corruptMember:
		return nil
	// A launch without targets inherits the named hosts of the last one.
	case len(opts.Targets) == 0:
		return stored.namedHosts
	}
	return opts.Named
}

// chooseAction completes m for the action that the launch takes. given is the secret from the command line.
//
// The first case that applies decides:
//
//	the host                                       action
//	is a member                                    it resumes, unless the launch names another mesh or range
//	has targets: see launchTargets, recoverFrom    it joins, which needs a given or a stored secret
//	is given a token without hosts                 an error
//	has lost its state file, or waits for no host  an error, because a new mesh would silently replace its own
//	has lost its token file, and knows members     errLostToken
//	is launched with --resume                      ErrNothingToResume
//	otherwise                                      it creates a mesh
func (m *Membership) chooseAction(opts Options, stored savedState, given secret.Secret) error {
	switch status := stored.classify(); {
	case status.isMember():
		return m.resume(opts, stored.secret, given)
	case len(m.Targets) > 0:
		return m.join(stored.secret, given)
	case opts.Token != "":
		return api.BadRequest("repeat this launch with a member's address as a further argument",
			"the token contains no host to join")
	case status.isLost(), status == joiningNoHost:
		return lostStateError(opts.StateDir, stored.secret.MeshID(), stored.recoveryErr)
	case stored.lostToken:
		return errLostToken
	case opts.Resume:
		return ErrNothingToResume
	}
	return m.create(opts, given)
}

func (m *Membership) resume(opts Options, stored, given secret.Secret) error {
	if !given.IsZero() && given.MeshID() != stored.MeshID() {
		return otherMeshError(stored.MeshID(), given.MeshID())
	}

	m.Secret = stored
	if opts.RangeSet && opts.Range.IsValid() && opts.Range != m.Genesis.Range {
		return api.Conflict("launch without --ipalloc-range; a mesh keeps the range that it was created with",
			"--ipalloc-range %v differs from the range of this mesh, %v",
			opts.Range, m.Genesis.Range)
	}
	return nil
}

func (m *Membership) join(stored, given secret.Secret) error {
	switch {
	case !given.IsZero():
		m.Secret = given
	// A host that is still joining, or has lost its state file, needs no secret on the command line.
	case !stored.IsZero():
		m.Secret = stored
	default:
		return api.BadRequest("add `--token-file -` to this launch, and give it the `weft token` of a member; "+
			"or add the --password that the mesh was created with",
			"joining a mesh requires its secret")
	}
	return nil
}

func (m *Membership) create(opts Options, given secret.Secret) (err error) {
	m.Founded = true
	m.Secret = given
	if m.Secret.IsZero() {
		m.Secret = secret.New()
	}
	m.Genesis, err = NewGenesis(opts)
	return err
}

// lostStateError explains how to recover a host that knows no other member. cause may be nil.
func lostStateError(stateDir string, id secret.MeshID, cause error) error {
	tip := "recover the state from another host of the mesh: weft launch --resume HOST; "
	if c := statefile.RestoreTip(stateDir); c != "" {
		tip += "or restore the readable part of the state file: " + c
	} else {
		tip += "if no other host remains, remove " + filepath.Join(stateDir, TokenFile) +
			" and launch to create a new mesh"
	}
	return &api.Error{
		Msg:        fmt.Sprintf("this host belongs to mesh %v, but its state file is gone", id),
		Err:        cause,
		HTTPStatus: http.StatusConflict,
		HintText:   tip,
	}
}

// NewGenesis returns the parameters of a new mesh, except for Creator.
func NewGenesis(opts Options) (genesis mesh.Genesis, err error) {
	var nonce [4]byte
	// Read never fails: crypto/rand terminates the program instead.
	rand.Read(nonce[:])

	genesis = mesh.Genesis{
		Nonce:  mesh.CheckpointNonce(binary.BigEndian.Uint32(nonce[:])),
		Range:  opts.Range,
		Subnet: opts.DefaultSubnet,
	}

	// Without --ipalloc-range, the mesh gets the default range, which the other flags have not been checked against
	// yet.
	if !genesis.Range.IsValid() {
		genesis.Range = opts.DefaultRange
		if err := opts.CheckRange(genesis.Range); err != nil {
			return genesis, &api.Error{Err: err, HintText: "weft help launch", HTTPStatus: http.StatusBadRequest}
		}
	}
	if !genesis.Subnet.IsValid() {
		genesis.Subnet = genesis.Range
	}
	return genesis, nil
}

// givenToken returns the token from the command line. A password yields one that has only the secret, and without
// either it is zero. stored is the secret in the host's token file, or zero.
func givenToken(opts Options, stored secret.Secret) (secret.Token, error) {
	switch {
	case opts.Token != "":
		token, err := secret.ParseToken(strings.TrimSpace(opts.Token))
		if err != nil {
			return secret.Token{}, &api.Error{
				Err:        err,
				HintText:   "copy the whole output of `weft token`",
				HTTPStatus: http.StatusBadRequest,
			}
		}
		return token, nil
	case opts.Password != "":
		// Release 0.1.0 did not strip white space and quotes from a password, so a mesh that it created may need them.
		if opts.LiteralPassword != "" && !stored.IsZero() {
			if s, err := secret.FromPassword(opts.LiteralPassword, true); err == nil && s.Equal(stored) {
				return secret.Token{Secret: s}, nil
			}
		}
		s, err := secret.FromPassword(opts.Password, opts.WeakPassword)
		return secret.Token{Secret: s}, err
	}
	return secret.Token{}, nil
}

// uniqueTargets returns the targets without duplicates, in their order.
func uniqueTargets(targets []string) []string {
	var out []string
	for _, t := range targets {
		if !slices.Contains(out, t) {
			out = append(out, t)
		}
	}
	return out
}
