package mesh

import (
	"crypto/ed25519"
	"maps"
	"net/netip"
	"slices"

	"weft/mesh/oplog"
	"weft/peer"
)

// fakeHost is the name of all hosts that a malicious member invents.
const fakeHost = "nobody"

// lie makes a member send another one false data, in datagrams or in a sync. It may forge other hosts' entries,
// replay old entries, or invent hosts.
func (s *sim) lie() {
	at := s.some(isUp)
	attacker := s.some(func(a *actor) bool { return a != at })
	if at == nil || attacker == nil {
		return
	}

	var es []oplog.Entry
	switch s.rng.IntN(3) {
	case 0:
		es = s.forged(at, attacker)
	case 1:
		es = s.repeated()
		s.tell("%s replays %d entries to %s", attacker.name, len(es), at.name)
	default:
		es = s.fakeHost(at)
		s.tell("%s sends a fake host to %s", attacker.name, at.name)
	}

	if attacker.up && s.rng.IntN(2) == 0 {
		err := (&rogue{box: attacker.box, t: s.t}).runSync(at.box, nil, es)
		s.tell("%s syncs with %s: %v", attacker.name, at.name, err)
		return
	}

	for _, e := range es {
		how := []byte{gossipMagic, gossipRelay}
		if s.rng.IntN(2) == 0 {
			how[1] = gossipDirect
		}
		at.mesh.gossip.enqueueDatagram(attacker.control(), oplog.AppendEntries(how, e))
	}
}

// forged returns entries forged in another host's name, and one of that host's entries with altered content.
func (s *sim) forged(at, attacker *actor) (es []oplog.Entry) {
	victim := s.some(func(a *actor) bool { return a != attacker && a != at })
	if victim == nil {
		return nil
	}
	s.tell("%s sends %s forged entries of %s", attacker.name, at.name, victim.name)
	log := at.mesh.State().Logs[victim.id.ID()]
	if len(log) == 0 {
		return nil
	}

	last := log[len(log)-1]
	for _, e := range []oplog.Entry{
		{Epoch: last.Epoch, Seq: last.Seq + 1, Kind: oplog.KindName, Payload: []byte("+forged")},
		{Epoch: last.Epoch, Seq: last.Seq + 1, Kind: oplog.KindDepart},
		{Epoch: last.Epoch + 1<<32, Seq: 1, Kind: oplog.KindEpochHeader, Payload: log[0].Payload},
	} {
		signed := s.sign(attacker.id, e)
		raw := slices.Clone(signed.Raw())
		copy(raw[1:], last.Author[:])
		es = append(es, s.parse(raw))
	}

	raw := slices.Clone(last.Raw())
	raw[len(raw)-ed25519.SignatureSize-len(last.Payload)] ^= 1
	return append(es, s.parse(raw))
}

// repeated returns entries that some host once held, including those of deleted epochs and departed hosts.
func (s *sim) repeated() (es []oplog.Entry) {
	keys := slices.Sorted(maps.Keys(s.seen))
	if len(keys) == 0 {
		return nil
	}
	first := s.rng.IntN(len(keys))
	for _, k := range keys[first:min(len(keys), first+1+s.rng.IntN(30))] {
		es = append(es, s.parse([]byte(s.seen[k])))
	}
	return es
}

// fakeHost gives a host the record of a nonexistent peer at a real host's address, and returns that peer's oplog.
func (s *sim) fakeHost(at *actor) (es []oplog.Entry) {
	id := newIdentity(s.t)
	s.made = append(s.made, id)
	where := s.hosts[s.rng.IntN(len(s.hosts))]
	at.addRecord(id, 1, netip.AddrPortFrom(where.addr, DefaultPort))

	payload, err := oplog.NewEpochHeader(id, s.secret, 0, 1, 2).MarshalBinary()
	if err != nil {
		s.fail("begin: %v", err)
	}
	name := "+" + fakeHost + "/" + id.ID().String()
	s.wrote[name] = true
	return []oplog.Entry{
		s.sign(id, oplog.Entry{Epoch: 1 << 32, Seq: 1, Kind: oplog.KindEpochHeader, Payload: payload}),
		s.sign(id, oplog.Entry{Epoch: 1 << 32, Seq: 2, Kind: oplog.KindName, Payload: []byte(name)}),
	}
}

func (s *sim) sign(id *peer.Identity, e oplog.Entry) oplog.Entry {
	s.t.Helper()
	signed, err := oplog.SignEntry(id, s.secret.MeshID(), e)
	if err != nil {
		s.fail("sign: %v", err)
	}
	return signed
}

func (s *sim) parse(raw []byte) oplog.Entry {
	s.t.Helper()
	e, err := oplog.ParseEntry(raw)
	if err != nil {
		s.fail("parse a generated entry: %v", err)
	}
	return e
}
