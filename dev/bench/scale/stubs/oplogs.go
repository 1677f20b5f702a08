package stubs

import (
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/session"
	"weft/mesh/wire"
	"weft/peer"
	"weft/router/payload"
)

// newRecord returns the host record of a router with default settings. See docs/wire.md for the extensions.
func newRecord(nickname string, addr netip.Addr) mesh.Record {
	features := mesh.FeatureNetworks | mesh.FeatureAccess | mesh.FeatureReserves | mesh.FeatureIPv6 |
		mesh.FeatureRoutes | mesh.FeatureHolders
	return mesh.Record{
		BootNonce: rand.Uint64(),
		Epoch:     1<<32 | uint64(rand.Uint32()),
		Serial:    1,
		ProtoMin:  session.ProtoMin,
		ProtoMax:  session.ProtoMax,
		Nickname:  nickname,
		Endpoints: []netip.AddrPort{netip.AddrPortFrom(addr, mesh.DefaultPort)},
		Ext: []wire.TLV{
			{Type: 2, Value: binary.BigEndian.AppendUint16(nil, mesh.DefaultPort)},
			{Type: 3, Value: binary.BigEndian.AppendUint64(nil, rand.Uint64())},
			{Type: 5},
			{Type: 16, Value: []byte{byte(features)}},
			{Type: 18, Value: []byte("stub")},
		},
	}
}

// replicas is how many consecutive members run the same services.
const replicas = 10

// Names returns the DNS names of a member's container: its own, and that of its service.
func Names(member, container int) [2]string {
	service := fmt.Sprintf("app%d-service%d", member/replicas, container)
	return [2]string{fmt.Sprintf("%s-%d.weft.local.", service, member%replicas+1), service + ".weft.local."}
}

// oplogs is the replica that all members share.
type oplogs struct {
	f *Fleet

	mu      sync.Mutex // guards the fields below
	replica *oplog.Replica
	changed time.Time
	authors []author     // by member
	grants  []ipam.Grant // all are from the first member
	seed    oplog.Entry
}

// author is the state of one member's oplog.
type author struct {
	seq        uint64
	containers int
	last       netip.Addr // that it has allocated
}

func newOplogs(fleet *Fleet, containers int) (*oplogs, error) {
	l := &oplogs{f: fleet, replica: oplog.New(peer.ID{}), authors: make([]author, len(fleet.members))}
	for i := range fleet.members {
		if err := l.open(i); err != nil {
			return nil, err
		}
		for range containers {
			if _, _, err := l.addContainer(i); err != nil {
				return nil, err
			}
		}
	}

	l.changed = time.Time{}
	return l, nil
}

// open writes what a host has in its oplog before its first container starts.
func (l *oplogs) open(i int) error {
	m := l.f.members[i]
	whole := l.f.genesis.Range
	header, err1 := oplog.NewEpochHeader(m.identity, l.f.secret, 0, m.record.BootNonce, 2).MarshalBinary()
	network, err2 := payload.EncodeNetwork(payload.Set, payload.Network{Name: "weft", Subnet: whole})
	inUse, err3 := payload.EncodeName(payload.Set, payload.InUse(whole))
	space, err4 := l.obtainSpace(i)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return err
	}

	entries, err := l.appendLocked(i, append([]oplog.Draft{
		{Kind: oplog.KindEpochHeader, Payload: header},
		{Kind: oplog.KindHost, Payload: m.signed},
		{Kind: oplog.KindNetwork, Payload: network},
		{Kind: oplog.KindName, Payload: inUse},
	}, space...)...)
	if i == 0 && err == nil {
		l.seed = entries[len(entries)-1]
	}
	return err
}

// obtainSpace returns the entries by which a member owns address space. The first member seeds the range, the next
// two keep reserves, and the others have a first grant.
func (l *oplogs) obtainSpace(i int) (drafts []oplog.Draft, err error) {
	id := l.f.members[i].identity.ID()
	whole := l.f.genesis.Range
	if i == 0 {
		l.grants = []ipam.Grant{{Prefix: whole, To: ipam.HostID(id), Version: 1}}
		l.authors[i].last = whole.Addr()
		seed, err := payload.EncodeGrant(l.grants[0])
		return []oplog.Draft{{Kind: oplog.KindIPAM, Payload: seed}}, err
	}

	var gift payload.Gift
	if i < ipam.MaxKeepers {
		at := whole.Addr().As4()
		at[1] += byte(11 + i) // a sixteenth each, in the top quarter
		reserve := netip.PrefixFrom(netip.AddrFrom4(at), whole.Bits()+4)
		gift, err = l.grantLocked([]ipam.Grant{{Prefix: reserve, From: l.grants[0].To, To: ipam.HostID(id),
			Version: 2}})
	} else {
		gift, err = l.grantLocked(l.donationLocked(id, whole))
	}
	if err != nil {
		return nil, err
	}

	l.authors[i].last = l.grants[len(l.grants)-len(gift.Grants)].Prefix.Addr()
	drafts = []oplog.Draft{{Kind: oplog.KindIPAM, Payload: gift.Proofs[0]}}
	for _, e := range gift.Grants {
		carried := payload.EncodeCarried(l.f.members[0].identity.Public(), e)
		drafts = append(drafts, oplog.Draft{Kind: oplog.KindIPAM, Payload: carried})
	}
	return drafts, nil
}

// give answers the real host's request for space in a subnet.
func (l *oplogs) give(to peer.ID, subnet netip.Prefix) (payload.Gift, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.grantLocked(l.donationLocked(to, subnet))
}

// donationLocked returns what the first member grants to a host. It keeps the first /24 for its own containers.
func (l *oplogs) donationLocked(to peer.ID, subnet netip.Prefix) []ipam.Grant {
	whole := l.f.genesis.Range
	ring, _ := ipam.NewRing(whole, nil, l.grants)
	return ipam.Donate(ring, l.grants[0].To, ipam.HostID(to), netip.PrefixFrom(whole.Addr(), 24).Overlaps, subnet)
}

// grantLocked writes grants to the first member's oplog.
func (l *oplogs) grantLocked(grants []ipam.Grant) (gift payload.Gift, err error) {
	var drafts []oplog.Draft
	for _, g := range grants {
		b, err := payload.EncodeGrant(g)
		if err != nil {
			return gift, err
		}
		drafts = append(drafts, oplog.Draft{Kind: oplog.KindIPAM, Payload: b})
	}

	l.grants = append(l.grants, grants...)
	gift.Proofs = [][]byte{payload.EncodeKept(l.f.members[0].identity.Public(), l.seed)}
	gift.Grants, err = l.appendLocked(0, drafts...)
	return gift, err
}

// addContainer writes what a router does when a container starts: first the holder of its address, then its names.
// It returns the container's own name, and the entries of both writes.
func (l *oplogs) addContainer(i int) (name string, appends [2][]oplog.Entry, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	a := &l.authors[i]
	names := Names(i, a.containers)
	id := fmt.Sprintf("%012x", rand.Uint64()>>16)
	a.containers, a.last = a.containers+1, a.last.Next()

	holder, err := payload.EncodeHolder(payload.Set, payload.Holder{Addr: a.last, ID: payload.HolderID(id)})
	if err != nil {
		return "", appends, err
	}
	drafts := [2][]oplog.Draft{{{Kind: oplog.KindHolder, Payload: holder}}}
	for _, name := range names {
		b, err := payload.EncodeName(payload.Set, payload.NameKey{Name: name, Addr: a.last, Container: id})
		if err != nil {
			return "", appends, err
		}
		drafts[1] = append(drafts[1], oplog.Draft{Kind: oplog.KindName, Payload: b})
	}

	for n, ds := range drafts {
		if appends[n], err = l.appendLocked(i, ds...); err != nil {
			break
		}
	}
	return names[0], appends, err
}

// appendLocked signs entries of a member, and adds them to the replica.
func (l *oplogs) appendLocked(i int, drafts ...oplog.Draft) (entries []oplog.Entry, err error) {
	m := l.f.members[i]
	for _, d := range drafts {
		l.authors[i].seq++
		e := oplog.Entry{Epoch: m.record.Epoch, Seq: l.authors[i].seq, Kind: d.Kind, Payload: d.Payload}
		if e, err = oplog.SignEntry(m.identity, l.f.secret.MeshID(), e); err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}

	var proven []oplog.VerifiedEntry
	// Only a header must be verified, since that yields the author's key.
	for _, e := range entries {
		if e.Kind != oplog.KindEpochHeader {
			proven = append(proven, oplog.VerifiedEntry{Entry: e})
			continue
		}
		proven = append(proven, l.prove([]oplog.Entry{e}, map[peer.ID]ed25519.PublicKey{})...)
	}
	_, err = l.mergeLocked(proven, oplog.FromSync)
	return entries, err
}

func (l *oplogs) prove(entries []oplog.Entry, keys map[peer.ID]ed25519.PublicKey) []oplog.VerifiedEntry {
	return oplog.VerifyEntries(entries, keys, l.f.secret, func(_ oplog.Entry, err error) bool {
		l.f.check("verify an entry", err)
		return true
	})
}

func (l *oplogs) mergeLocked(ps []oplog.VerifiedEntry, source oplog.Source) (news []oplog.Entry, err error) {
	var change oplog.Change
	for _, p := range ps {
		err = errors.Join(err, l.replica.Merge(p, source, &change))
	}
	if !change.Empty() {
		l.changed = time.Now()
	}
	return change.Added, err
}

// receive merges encoded entries from the real host, and returns the new ones.
func (l *oplogs) receive(b []byte, source oplog.Source) ([]oplog.Entry, error) {
	entries, err := oplog.SplitEntries(b)
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mergeLocked(l.prove(l.replica.FilterNew(entries, source)), source)
}

// root returns the root hash, and when it last changed.
func (l *oplogs) root() ([32]byte, time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.replica.Root(), l.changed
}

func (l *oplogs) digest() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return oplog.AppendDigest(nil, l.replica.Digest())
}

// missing returns the entries that the real host lacks, according to its digest.
func (l *oplogs) missing(digest []byte, host peer.ID) ([][]oplog.Entry, error) {
	marks, err := oplog.ParseDigest(digest)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.replica.EntriesToSend(marks, host), err
}
