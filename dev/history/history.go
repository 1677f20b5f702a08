// Package history writes a synthetic past into the state file of a stopped router, so that tests and benchmarks need
// not launch thousands of hosts. The entries are signed, and the next router verifies them like any others.
//
// The host must have created its mesh with the default range, and must be its only voter.
package history

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"slices"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/mesh/wire"
	"weft/peer"
	"weft/router/payload"
	"weft/router/statefile"
	"weft/router/statefile/statedb"
)

const stateDir = "/var/lib/weft"

// Writer collects entries for one state file. After an error it writes nothing, and Write returns the error.
type Writer struct {
	secret   secret.Secret
	self     *author
	instance uint32 // the last one in which the host has voted
	entries  map[string][]byte
	records  map[string][]byte
	err      error
}

// author is the end of one host's oplog.
type author struct {
	*peer.Identity
	epoch, seq uint64
}

func (a *author) owner() ipam.HostID { return ipam.HostID(a.ID()) }

// Write adds what fill writes to the state file. Call it in the host's mount namespace, with the mesh's join token.
func Write(token string, fill func(*Writer)) (err error) {
	t, err := secret.ParseToken(token)
	if err != nil {
		return err
	}
	identity, _, err := peer.LoadIdentity(stateDir)
	if err != nil {
		return err
	}

	db, err := statedb.Open(filepath.Join(stateDir, statefile.Name))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	stored, err := db.Load("log")
	if err != nil {
		return err
	}

	w := &Writer{
		secret:  t.Secret,
		self:    &author{Identity: identity},
		entries: map[string][]byte{},
		records: map[string][]byte{},
	}
	for _, raw := range stored {
		w.read(raw)
	}

	fill(w)
	if w.err != nil {
		return fmt.Errorf("write a synthetic history: %w", w.err)
	}
	return errors.Join(db.Apply("log", w.entries, nil), db.Apply("mesh", w.records, nil))
}

// read finds the end of the host's own oplog, and its last vote.
func (w *Writer) read(raw []byte) {
	e, err := oplog.ParseEntry(raw)
	w.note(err)
	if e.Author != w.self.ID() {
		return
	}

	if e.Epoch > w.self.epoch {
		w.self.epoch, w.self.seq = e.Epoch, 0
	}
	if e.Epoch == w.self.epoch {
		w.self.seq = max(w.self.seq, e.Seq)
	}

	if e.Kind == oplog.KindIPAM {
		s, err := payload.ParseFact(e.Author, e, w.secret.MeshID())
		w.note(err)
		w.instance = max(w.instance, s.Fact.Vote.Instance)
	}
}

func (w *Writer) note(err error) {
	if w.err == nil {
		w.err = err
	}
}

// must returns an encoding, and notes its error.
func (w *Writer) must(b []byte, err error) []byte {
	w.note(err)
	return b
}

// append signs the next entry of an oplog.
func (w *Writer) append(a *author, kind oplog.Kind, body []byte) oplog.Entry {
	a.seq++
	unsigned := oplog.Entry{Epoch: a.epoch, Seq: a.seq, Kind: kind, Payload: body}
	e, err := oplog.SignEntry(a.Identity, w.secret.MeshID(), unsigned)
	w.note(err)
	w.entries[e.Key()] = e.Raw()
	return e
}

func (w *Writer) say(a *author, f ipam.Fact) {
	f.By = a.owner()
	w.append(a, oplog.KindIPAM, w.must(payload.EncodeFact(f)))
}

// newHost begins the oplog of a host. It has no endpoints, so no router dials it.
func (w *Writer) newHost(extensions ...wire.TLV) *author {
	identity, err := peer.NewIdentity()
	if err != nil {
		w.note(err)
		return w.self
	}

	host := &author{Identity: identity, epoch: 1 << 32}
	record := mesh.Record{
		BootNonce: rand.Uint64(),
		Epoch:     host.epoch,
		Serial:    1,
		ProtoMin:  session.ProtoMin,
		ProtoMax:  session.ProtoMax,
		Nickname:  fmt.Sprint("synthetic", len(w.records)),
		Ext:       extensions,
	}

	signed := w.must(mesh.SignRecord(identity, w.secret, record))
	header := oplog.NewEpochHeader(identity, w.secret, 0, record.BootNonce, 2)
	w.append(host, oplog.KindEpochHeader, w.must(header.MarshalBinary()))
	w.append(host, oplog.KindHost, signed)
	w.records["peer/"+identity.ID().String()] = signed
	return host
}

// vote accepts a value in an instance, at the voter's own ballot.
func (w *Writer) vote(a *author, instance uint32, v ipam.Proposal) {
	ballot := ipam.Ballot{Round: 1, By: a.owner()}
	vote := ipam.Vote{Instance: instance, Promised: ballot, Intent: v, Accepted: ballot, Value: v}
	w.say(a, ipam.Fact{Kind: ipam.FactVote, Vote: vote})
}

// FormerVoters adds n hosts that have cast a vote, and were reset less than a day ago.
func (w *Writer) FormerVoters(n int) {
	for range n {
		a := w.newHost()
		w.vote(a, 1, ipam.Proposal{Op: ipam.OpDrop, Hosts: []ipam.HostID{a.owner()}})
		w.append(a, oplog.KindDepart, nil)
	}
}

// CompactedRemovals adds a base that lists n removed hosts, as a router leaves it after RemovedWorkers. The mesh
// must be new, and the host must own the whole range.
func (w *Writer) CompactedRemovals(n uint32) {
	self := w.self.owner()
	w.instance = n + 1

	base := binary.BigEndian.AppendUint32([]byte{1}, w.instance) // see baseForm in package ipam
	base = slices.Concat(base, []byte{1}, self[:])
	base = binary.BigEndian.AppendUint32(base, n)
	for i := range n {
		base = fmt.Appendf(base, "%010d", i)
		base = append(base, self[:]...)
		base = binary.BigEndian.AppendUint32(base, 2*i+3)
	}

	base = appendWholeRange(base, self, 1)
	w.decideBase(w.self, base, sha256.Sum256(base))
}

// LastDecision adds a checkpoint that uses the mesh's last decision. The host must own the whole range.
func (w *Writer) LastDecision() { w.lastCheckpoint(w.self, 1) }

// ForgedCheckpoint adds a malicious member, whose checkpoint makes it the only voter and the owner of the whole range,
// and uses the mesh's last decision. The mesh may have other voters.
func (w *Writer) ForgedCheckpoint() { w.lastCheckpoint(w.newHost(), math.MaxUint32) }

// lastCheckpoint adds a checkpoint in the last instance, in which one host owns the whole range at the given version.
func (w *Writer) lastCheckpoint(a *author, version uint32) {
	owner := a.owner()
	w.instance = ipam.MaxInstance

	base := binary.BigEndian.AppendUint32([]byte{2}, w.instance) // see checkpointForm in package ipam
	base = binary.BigEndian.AppendUint32(base, 0)                // the horizon
	base = slices.Concat(base, []byte{1}, owner[:])
	base = binary.BigEndian.AppendUint32(base, 0) // no takeovers
	base = appendWholeRange(base, owner, version)

	digest := sha256.Sum256(base)
	copy(digest[:], "checkpnt") // see checkpointMark in package ipam
	w.decideBase(a, base, digest)
}

// appendWholeRange ends the wire form of a base in which one host owns the whole range.
func appendWholeRange(base []byte, owner ipam.HostID, version uint32) []byte {
	base = append(base, 4, 0, 0, 0, 1)    // one IPv4 part
	base = append(base, 12, 10, 32, 0, 0) // 10.32.0.0/12
	base = append(base, owner[:]...)
	return binary.BigEndian.AppendUint32(base, version)
}

// decideBase has the only voter of a base publish it, and accept it in the current instance.
func (w *Writer) decideBase(a *author, base []byte, digest ipam.Digest) {
	pieces := slices.Collect(slices.Chunk(base, ipam.MaxChunk))
	for i, piece := range pieces {
		chunk := ipam.Chunk{Of: digest, Index: uint16(i), Count: uint16(len(pieces)), Bytes: piece}
		w.say(a, ipam.Fact{Kind: ipam.FactBase, Chunk: chunk})
	}
	w.vote(a, w.instance, ipam.Proposal{Op: ipam.OpBase, Hosts: []ipam.HostID{a.owner()}, Digest: digest})
}

// MaxWorkers is how many removed workers fit in the host's oplog until a router has compacted it.
const MaxWorkers = 400

const (
	blocks       = 50      // workers that exist at the same time; later ones get the same addresses
	takeoverStep = 1 << 13 // a takeover's grants have its ID times this as their version
)

// Workers is the state of the address blocks that synthetic workers use. The zero value suits a new mesh.
type Workers struct {
	versions [blocks]uint32 // of the last takeover
	count    int
}

// RemovedWorkers adds n ephemeral hosts. Each joins, accepts a block of addresses, and is removed.
func (w *Writer) RemovedWorkers(past *Workers, n int) {
	ephemeral := wire.TLV{Type: 17, Value: []byte{0, 0, 0, 60}} // see docs/wire.md
	// A removed host without this feature keeps its subnets, and so is not forgotten.
	features := wire.TLV{Type: 16, Value: binary.LittleEndian.AppendUint16(nil, uint16(mesh.FeatureNameCheck))}
	self := w.self.owner()

	for range n {
		worker := w.newHost(features, ephemeral)
		block := past.count % blocks
		past.count++
		prefix := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 33, byte(block), 0}), 24)
		given := ipam.Grant{Prefix: prefix, From: self, To: worker.owner(), Version: max(past.versions[block], 1) + 1}
		grant := w.append(w.self, oplog.KindIPAM, w.must(payload.EncodeGrant(given)))
		w.append(worker, oplog.KindIPAM, payload.EncodeCarried(w.self.Public(), grant))

		w.instance++
		takeover := 2*w.instance + 1
		past.versions[block] = takeover * takeoverStep
		taken := ipam.Grant{Prefix: prefix, From: worker.owner(), To: self, Version: past.versions[block]}
		w.vote(w.self, w.instance, ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{worker.owner(), self}})
		w.say(w.self, ipam.Fact{Kind: ipam.FactTakeoverConfirmed, Serial: takeover})
		w.say(w.self, ipam.Fact{Kind: ipam.FactAccept, Grant: taken})
		w.say(w.self, ipam.Fact{Kind: ipam.FactTakeoverCompleted, Serial: takeover})
	}
}
